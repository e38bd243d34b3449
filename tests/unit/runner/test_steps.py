"""The runner and the seeds plugin, with a real pytest on a small project."""

import os
import subprocess
import sys
import tempfile
from io import StringIO
from pathlib import Path

import pytest

from shoal.common.linux import mountinfo
from tests.runner import temporary_files
from tests.runner.execution import run_steps
from tests.runner.plan import Step
from tests.runner.results import summarize, write_junit
from tests.seeds import FAILED_SEEDS, failed_seeds

ROOT = Path(__file__).parents[3]


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    Path("pytest.ini").touch()
    FAILED_SEEDS.parent.mkdir()
    FAILED_SEEDS.touch()

    def run_pytest(source, *arguments, **flags):
        Path("test_it.py").write_text(f"import pytest\nfrom tests.tools import *\n{source}")
        step = Step("unit", "unit", ("pytest", "-p", "tests.seeds", *arguments), **flags)
        return run_steps([step], tmp_path, StringIO())[0]

    return run_pytest


def test_missing_tool_is_named_and_fails_a_release(run):
    result = run("def test_a(): pass\ndef test_b(): tool('absent-program')")
    table, succeeded = summarize([result], 1, must_be_complete=True)
    assert "1 skipped: needs absent-program" in table
    assert table.count("INCOMPLETE") == 2
    assert not succeeded
    assert summarize([result], 1, must_be_complete=False) == (table, True)


def test_feature_that_the_kernel_lacks_is_named_and_allows_a_release(run):
    result = run("def test_a(): pass\ndef test_b(): pytest.skip(f'{UNSUPPORTED}: no SCTP')")
    table, succeeded = summarize([result], 1, must_be_complete=True)
    assert "no SCTP" in table
    assert (result.verdict(), succeeded) == ("passed with skips", True)


def test_unsupported_test_fails_a_release_if_its_step_forbids_skips(run):
    source = "def test_a(): pass\ndef test_b(): pytest.skip(f'{UNSUPPORTED}: only for x86')"
    table, succeeded = summarize([run(source, forbids_skips=True)], 1, must_be_complete=True)
    assert "only for x86" in table
    assert (table.count("INCOMPLETE"), succeeded) == (2, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "source", ["", "import absent_module", "import os; os._exit(0)", "def test_a(): 1 / 0"]
)
def test_run_fails_unless_a_test_passes(run, source):
    assert not summarize([run(source)], 1, must_be_complete=False)[1]


def test_step_that_runs_alone_awaits_all_background_steps_but_those_of_low_priority(tmp_path):
    def step(title, script, **flags):
        return Step(title, title, ("sh", "-ec", f"cd {tmp_path}; {script}"), **flags)

    os.mkfifo(tmp_path / "first")
    os.mkfifo(tmp_path / "second")
    steps = [
        step("reader", "cat first; sleep 0.2; touch done; exit 3", in_background=True),
        step("idler", "cat second; nice", in_background=True, has_low_priority=True),
        step("writer", "echo one >first"),
        step("alone", "echo two >second; test -e done", runs_alone=True),
    ]
    results = run_steps(steps, tmp_path, output := StringIO())
    assert [result.code for result in results] == [3, 0, 0, 0]
    assert output.getvalue().count("=== reader has ended\none\n") == 1
    assert "=== idler has ended\ntwo\n19\n" in output.getvalue()


def test_temporary_files_stay_only_until_their_step_passes(run, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    source = "def test_a(tmp_path): (tmp_path / 'evidence').touch(); assert {}"
    assert run(source.format(False)).failures
    assert list(tmp_path.glob("pytest-step-*/test_a0/evidence"))
    assert run(source.format(True)).passed == 1
    assert not list(tmp_path.glob("pytest-step-*"))


def test_interrupted_step_leaves_no_temporary_files(tmp_path):
    (tmp_path / "test_it.py").write_text("""
import os, signal, time
def test_a(tmp_path):
    open("used", "w").write(str(tmp_path))
    os.kill(os.getppid(), signal.SIGINT)
    time.sleep(60)
""")
    runner = """
import pathlib, signal, sys
from tests.runner.execution import Step, run_steps
signal.signal(signal.SIGINT, signal.default_int_handler)
run_steps([Step("unit", "unit", ("pytest", "test_it.py"))], pathlib.Path(), sys.stdout)
"""
    settings = {"PYTHONPATH": ROOT, "TMPDIR": tmp_path, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run([sys.executable, "-c", runner], cwd=tmp_path, env=os.environ | settings)
    assert (tmp_path / "used").read_text().startswith(f"{tmp_path}/pytest-step-")
    assert not list(tmp_path.glob("pytest-step-*"))


def test_files_of_earlier_runs_go_unless_they_are_in_use(tmp_path, monkeypatch, capsys):
    no_process = 2**22 + 1  # above the kernel's limit
    own, running, ended, mounted = (
        tmp_path / f"pytest-step-abcdef-{runner:x}"
        for runner in (os.getpid(), os.getppid(), no_process, no_process + 1)
    )
    for directory in (own, running, ended, mounted):
        (directory / "disk").mkdir(parents=True)
        (directory / "disk/file").touch()
    (ended / "disk").chmod(0)
    (table := tmp_path / "mounts").write_text(f"2 1 8:1 /x {mounted}/disk rw - ext4 a rw\n")
    monkeypatch.setattr(mountinfo, "_MOUNTINFO", table)

    temporary_files.delete_earlier(own)

    assert not ended.exists()
    assert all((kept / "disk/file").exists() for kept in (own, running, mounted))
    assert f"still mounted: '{mounted}/disk'" in capsys.readouterr().err


def test_one_junit_report_has_the_tests_of_all_steps(run):
    result = run("def test_a(): pass")
    write_junit([result, result], Path("new/all.xml"))
    result.read_report(Path("new/all.xml"))
    assert result.passed == 2


@pytest.mark.slow
def test_fresh_seed_that_fails_is_kept_once_and_runs_from_then_on(run):
    source = "@pytest.mark.seeds(2, full=4, fresh=3)\ndef test_a(seed): assert seed != 101"
    assert run(source, "--full", "--fresh-seed=100").passed == 6
    later = run(source)
    assert (later.passed, later.failures) == (2, ["test_it::test_a[101]"])
    assert failed_seeds(Path()) == {"test_it.py::test_a": [101]}


@pytest.mark.slow
def test_seed_determines_the_examples_of_hypothesis(run):
    source = """
from hypothesis import given, settings, strategies
@pytest.mark.parametrize("copy", "ab")
@settings(max_examples=10, derandomize=True, deadline=None)
@given(number=strategies.integers())
def test_a(request, copy, number):
    with open(f"{copy}{request.node.callspec.params['seed']}", "a") as file:
        print(number, file=file)
"""
    assert run(source, "--fresh-seed=7").passed == 8
    assert Path("a7").read_text() == Path("b7").read_text() != Path("a8").read_text()
