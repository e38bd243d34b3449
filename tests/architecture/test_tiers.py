"""The release tier runs every test, and every seed that once failed."""

from itertools import product
from pathlib import Path

import pytest

from tests.runner.plan import ci_tier, files_of, release_tier, rest_tier, short_tier
from tests.seeds import failed_seeds

ROOT = Path(__file__).parents[2]


def test_release_tier_leaves_out_no_folder_and_no_marker():
    tests = ROOT / "tests"
    files = [path.relative_to(tests) for path in tests.rglob("test_*.py")]
    for folder in {str(file) if file.parts[0] == "hosts" else file.parts[0] for file in files}:
        markers = [s.markers for s in release_tier() if f"tests/{folder}" in s.command]
        assert markers in ([()], [("not alone",), ("alone",)]), folder


@pytest.mark.parametrize("folder", ["integration", "e2e"])
def test_ci_tier_runs_each_test_in_exactly_one_step(folder):
    steps = [step for step in ci_tier() if f"tests/{folder}" in step.command]
    for is_alone, is_shared in product([False, True], repeat=2):
        marks = {"alone": is_alone, "shared_cluster": is_shared, "slow": False}
        assert sum(eval(step.words()[-1], marks) for step in steps) == 1, (is_alone, is_shared)


def test_short_tier_and_rest_run_each_test_of_ci_once(monkeypatch):
    def selections(steps):
        return sorted(
            (file, step.markers)
            for step in steps
            for file in (files_of([step]) if step.is_pytest else [step.title])
            if f"--ignore={file}" not in step.command
        )

    monkeypatch.chdir(ROOT)
    assert selections([*short_tier(), *rest_tier()]) == selections(ci_tier())


def test_pytest_enters_every_folder_with_tests(pytestconfig):
    files = [path.relative_to(ROOT) for path in (ROOT / "tests").rglob("test_*.py")]
    folders = {folder for file in files for folder in file.parents if folder.name}
    patterns = pytestconfig.getini("norecursedirs")
    assert [folder for folder in folders if any(map(folder.match, patterns))] == []


def test_release_tier_has_fresh_seeds_only_on_request():
    assert not [w for step in release_tier() for w in step.command if "fresh-seed" in w]
    assert "--fresh-seed=7" in release_tier(["simulation"], 7)[0].command


def test_each_failed_seed_belongs_to_an_existing_test():
    for test in failed_seeds(ROOT):
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / file).read_text(), test
