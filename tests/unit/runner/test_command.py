"""`scripts/test` after its preflight, with real pytest and git on a small project."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from shoal import __version__
from tests.project_files import write_files
from tests.runner import plan, release_record
from tests.runner.options import parse_options, selected_steps
from tests.runner.release_record import RECORD, Pass, Record, RecordError, read_record
from tests.runner.results import summarize
from tests.tools import tool

ROOT = Path(__file__).parents[3]
PASSES = "def test_a(): pass\n"


def commit(files):
    write_files(Path(), files)
    git = "git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false"
    subprocess.run(
        ["sh", "-ec", f"git init -q; git add .; {git} commit -qm Change"], check=True
    )
    return release_record.tested_commit()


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


def test_release_resumes_after_a_kill_and_a_fix(first):
    kills = f"import os\n{PASSES}def test_b(): os.kill(os.getpid(), 9)\n"
    candidate = commit({"tests/upgrade/test_2.py": kills})
    assert run("--release", "upgrade")[0] == 1
    assert read_record().passed_files() == {"tests/upgrade/test_1.py"}
    fix = commit({"tests/upgrade/test_2.py": PASSES})
    code, output = run("--release", "upgrade", "--resume")
    assert (code, "not ready: 2 of 2" in output) == (0, True), output  # no static checks
    files = set(read_record().passes)
    assert "is ready" in release_record.readiness(files, has_passed_static_checks=True)
    assert "not ready" in release_record.readiness({"other"}, has_passed_static_checks=True)
    assert [found.commit for found in read_record().passes.values()] == [candidate, fix]


@pytest.mark.slow
def test_parallel_run_records_only_files_whose_tests_all_passed(first):
    endings = {
        "alone": "@pytest.mark.alone\ndef test_b(): pass",
        "unsupported": "def test_b(): pytest.skip(UNSUPPORTED)",
        "fails_beside_alone": "@pytest.mark.alone\ndef test_b(): pass\ndef test_c(): 1 / 0",
        "skips": "def test_b(): tool('absent-program')",
        "teardown_fails": "def test_b(request): request.addfinalizer(lambda: 1 / 0)",
    }
    start = f"import pytest\nfrom tests.tools import *\n{PASSES}"
    files = {f"tests/e2e/test_{name}.py": start + end for name, end in endings.items()}
    Record(first, {"tests/e2e/test_teardown_fails.py": Pass(1, commit(files))}).write()
    assert run("--release", "e2e")[0] == 1
    assert list(read_record().passes) == list(files)[:2]


def test_pass_counts_from_the_candidate_on_until_its_file_changes(first):
    candidate = commit({"changed": "1"})
    later = commit({"changed": "2"})
    commits = {
        "old": first,
        "at": candidate,
        "changed": candidate,
        "after": later,
        "lost": "ab",
    }
    record = Record(candidate, {file: Pass(1, found) for file, found in commits.items()})
    assert record.passed_files() == {"at", "after"}
    commit({"tests/failed_seeds.txt": "at::test_a 7"})
    assert record.passed_files() == {"after"}
    with pytest.raises(RecordError, match="not in the history"):
        release_record.set_candidate("absent")


@pytest.mark.slow
@pytest.mark.parametrize("words", [["-k", "test_a"], ["-m", "not alone"], ["--fresh-seed=5"]])
def test_partial_run_and_search_record_nothing(first, words):
    code, output = run("--release", "upgrade", *words)
    assert (code, "does not count" in output, RECORD.exists()) == (0, True, False)


def test_uncommitted_change_is_no_tested_commit(first):
    release_record.set_candidate(None)
    assert release_record.tested_commit() == first
    Path("new.py").touch()
    assert release_record.tested_commit() is None


def test_record_is_read_as_editors_save_it_and_only_for_this_version(first):
    RECORD.write_text(f"\ufeffcandidate {__version__} ab\r\n\r\nfile 3 cd \r\n")
    assert read_record() == Record("ab", {"file": Pass(3, "cd")})
    RECORD.write_text("candidate 0.1.0 ab\nfile 3 cd\n")
    assert read_record() == Record()
    RECORD.write_text("<<<<<<< HEAD\n")
    with pytest.raises(RecordError, match="line 1"):
        read_record()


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
