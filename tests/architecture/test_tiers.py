"""Each tier runs the tests that it promises, and every seed that once failed has its test."""

import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from tests.runner import extended, release
from tests.runner.extended import extended_tier
from tests.runner.plan import ci_tier, files_of, rest_tier, short_tier
from tests.seeds import failed_seeds
from tests.upgrade import versions

ROOT = Path(__file__).parents[2]
_WHOLE_FILE = ([()], [("not alone",), ("alone",)])
"""The markers of the steps that together run each test of a file once."""
_KEEPING_OPTIONS = (
    *("-q", "-s", "-n", "--full", "--durations=", "--timeout=", "--hypothesis-profile=ci"),
    *("--dist=", "--maxschedchunk=", "--no-loadscope-reorder"),
)


@pytest.fixture(autouse=True)
def in_checkout(monkeypatch):
    monkeypatch.chdir(ROOT)


def markers_by_file(steps):
    found = {}
    for step in steps:
        for file in files_of([step]):
            found.setdefault(file, []).append(step.markers)
    return found


def test_extended_tier_runs_each_file_once_and_whole():
    found = markers_by_file(extended_tier())
    assert set(found) == {str(file) for file in Path("tests").rglob("test_*.py")}
    assert {file for file, markers in found.items() if markers not in _WHOLE_FILE} == set()


def test_extended_tier_runs_long_forms_and_has_no_option_that_leaves_tests_out():
    for step in filter(lambda step: step.is_pytest, extended_tier()):
        paths = [word for word in step.command if word.startswith("tests/")]
        options = [word for word in step.command[1:] if word not in paths]
        assert "--full" in options, step.title
        assert [word for word in options if not word.startswith(_KEEPING_OPTIONS)] == []
        assert [path for path in paths if "::" in path] == []


def test_parts_and_groups_add_up_to_the_extended_tier():
    parts = {name: extended_tier([name]) for name in extended.PARTS}
    assert [step for steps in parts.values() for step in steps] == extended_tier()
    for group in extended.GROUPS:
        of_group = [name for name in parts if name.startswith(f"{group}-")]
        assert extended_tier([group]) == extended_tier(of_group)
        for name in of_group:  # a part without files would run its whole folder
            assert f"tests/{group}" not in parts[name][0].command, name


@pytest.mark.parametrize("tier", [extended_tier, release.release_check])
def test_each_step_has_a_report_of_its_own(tier):
    names = [step.title.replace(" ", "-") for step in tier()]
    assert len(set(names)) == len(names)


def test_release_check_runs_all_of_ci_and_each_chosen_test():
    steps, ci = release.release_check(), [*short_tier(), *rest_tier()]
    assert steps[: len(ci)] == ci
    assert all(step.forbids_skips for step in steps[len(ci) :])
    for path in release.CHOSEN:
        markers = [s.markers for s in steps[len(ci) :] if f"tests/{path}" in s.command]
        assert markers in _WHOLE_FILE, path


def test_each_choice_of_the_release_check_exists():
    assert [p for p in release.CHOSEN if "::" not in p and not Path("tests", p).is_file()] == []
    tests = [f"tests/{path}" for path in sorted(release.CHOSEN) if "::" in path]
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--full", *tests]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_release_check_upgrades_from_the_last_release():
    *_, last_commit = versions.RELEASES
    assert getattr(versions, release.LAST.upper()) == last_commit


@pytest.mark.parametrize("folder", ["contract", "e2e"])
def test_ci_tier_runs_each_test_in_exactly_one_step(folder):
    steps = [step for step in ci_tier() if f"tests/{folder}" in step.command]
    for is_alone, is_shared in product([False, True], repeat=2):
        marks = {"alone": is_alone, "shared_cluster": is_shared, "slow": False}
        assert sum(eval(step.words()[-1], marks) for step in steps) == 1, (is_alone, is_shared)


def test_integration_has_no_test_that_runs_alone():
    """CI looks for these only in `tests/contract`."""
    files = Path("tests/integration").rglob("*.py")
    assert [file for file in files if "mark.alone" in file.read_text()] == []


def test_short_tier_and_rest_run_each_test_of_ci_once():
    kinds = {"asyncio", "not asyncio"}

    def selections(steps):
        return sorted(
            (file, kind, [marker for marker in step.markers if marker not in kinds])
            for step in steps
            for kind in kinds.intersection(step.markers) or kinds
            for file in (files_of([step]) if step.is_pytest else [step.title])
            if not any(f"--ignore={p}" in step.command for p in (file, *Path(file).parents))
        )

    assert selections([*short_tier(), *rest_tier()]) == selections(ci_tier())


def test_short_tier_has_the_unit_tests_of_apps_and_backups():
    folders = [Path("tests/unit/manager", name) for name in ("apps", "backup")]
    files = {str(file) for folder in folders for file in folder.rglob("test_*.py")}
    assert files
    assert files <= files_of(short_tier())
    assert not [word for step in short_tier() for word in step.command if "--ignore" in word]


def test_pytest_enters_every_folder_with_tests(pytestconfig):
    files = [path.relative_to(ROOT) for path in (ROOT / "tests").rglob("test_*.py")]
    folders = {folder for file in files for folder in file.parents if folder.name}
    patterns = pytestconfig.getini("norecursedirs")
    assert [folder for folder in folders if any(map(folder.match, patterns))] == []


def test_extended_tier_has_fresh_seeds_only_on_request():
    assert not [w for step in extended_tier() for w in step.command if "fresh-seed" in w]
    assert "--fresh-seed=7" in extended_tier(["simulation"], 7)[0].command


def test_each_failed_seed_belongs_to_an_existing_test():
    for test in failed_seeds(ROOT):
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / file).read_text(), test
