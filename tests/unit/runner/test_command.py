"""`scripts/test` after its preflight, with real pytest and git on a small project."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.project_files import write_files
from tests.runner import checkout, plan
from tests.runner.options import parse_options, selected_steps
from tests.runner.results import summarize
from tests.tools import tool

ROOT = Path(__file__).parents[3]
PASSES = "def test_a(): pass\n"
_GIT = "git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false"
_SMALL_RELEASE_CHECK = """
import runpy
from tests.runner import plan, release
release.release_check = lambda: [plan.pytest_step("upgrade")]
runpy.run_module("tests.runner")
"""


def commit(files):
    write_files(Path(), files)
    subprocess.run(
        ["sh", "-ec", f"git init -q; git add .; {_GIT} commit -qm Change"], check=True
    )
    return checkout.clean_commit()


@pytest.fixture
def first(tmp_path, monkeypatch):
    """The first commit of a project in the working directory."""
    tool("git")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    Path("scripts").mkdir()
    Path("scripts/install").symlink_to("/bin/true")
    return commit(
        {
            "pytest.ini": "[pytest]\naddopts = -p xdist -W error\nmarkers = alone\n",
            "conftest.py": "pytest_plugins = ['tests.seeds']\n",
            ".gitignore": "build\n__pycache__\n",
            "tests/upgrade/test_1.py": PASSES,
        }
    )


def run(*words):
    command = [sys.executable, "-m", "tests.runner", *words]
    done = subprocess.run(command, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def check_release(*words):
    """Run `--release` with the project's `tests/upgrade` as its only step."""
    command = [sys.executable, "-c", _SMALL_RELEASE_CHECK, "--release", *words]
    done = subprocess.run(command, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def test_release_check_names_the_commit_that_has_passed(first):
    code, output = check_release("-q")
    assert code == 0, output
    assert output.endswith(f"The release check of commit {first} passed.\n")


@pytest.mark.slow
@pytest.mark.parametrize("body", ["1 / 0", "tool('absent-program')", "os.kill(os.getpid(), 9)"])
def test_release_check_fails_unless_each_test_ran_and_passed(first, body):
    source = f"import os\nfrom tests.tools import tool\ndef test_b(): {body}\n"
    failing = commit({"tests/upgrade/test_2.py": source})
    code, output = check_release()
    assert code == 1
    assert output.endswith(f"The release check of commit {failing} FAILED.\n")


@pytest.mark.parametrize("file", ["tests/upgrade/test_1.py", "new.py"])
def test_release_check_refuses_uncommitted_changes(first, file):
    Path(file).write_text("# changed\n")
    code, output = check_release()
    assert (code, file in output, "===" in output) == (1, True, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "change", ["echo >>conftest.py", f"{_GIT} commit --allow-empty -m New"]
)
def test_release_check_does_not_count_if_the_checkout_changes_meanwhile(first, change):
    source = f"import os\ndef test_b(): assert os.system({change!r}) == 0\n"
    checked = commit({"tests/upgrade/test_2.py": source})
    code, output = check_release()
    assert (code, f"does not count for commit {checked}" in output) == (1, True)
    assert "The release check of" not in output


def test_release_check_refuses_a_machine_without_a_sandbox(first):
    code, output = check_release("--missing=needs root")
    assert (code, "needs real daemons" in output, "===" in output) == (1, True, False)


def test_release_check_refuses_a_folder_that_is_no_clone(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(checkout.CheckoutError, match="needs a git clone"):
        checkout.clean_commit()


@pytest.mark.parametrize(
    ("words", "variable"),
    [(["-k", "a"], ""), (["-m", "root"], ""), (["e2e"], ""), (["--co"], ""), ([], "--lf")],
)
def test_release_check_refuses_a_selection(words, variable, monkeypatch, capsys):
    monkeypatch.setenv("PYTEST_ADDOPTS", variable)
    with pytest.raises(SystemExit):
        parse_options(["--release", *words])
    assert "use --extended PART" in capsys.readouterr().err


def test_short_tier_without_a_sandbox_runs_the_checks_and_fails_only_in_ci():
    assert selected_steps(parse_options(["--missing=needs root"])) == plan.check_tier()
    for is_ci in (False, True):
        table, succeeded = summarize([], 1, must_be_complete=is_ci, left_out="needs root")
        assert ("INCOMPLETE" in table, "needs root" in table) == (True, True)
        assert succeeded != is_ci


def test_requested_part_that_cannot_run_fails(first):
    code, output = run("--missing=needs root", "--only", "upgrade")
    assert (code, "Left out: upgrade.\nneeds root" in output) == (1, True)


@pytest.mark.parametrize("words", [["-k", "a"], ["-m", "root"], ["--seeds", "9"], ["--full"]])
def test_selection_applies_to_all_tests_of_ci(words):
    assert {step.part for step in selected_steps(parse_options(words))} == set(plan.CI_PARTS)
