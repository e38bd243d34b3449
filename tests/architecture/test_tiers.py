"""The release tier runs every test, and every seed that once failed."""

from itertools import product
from pathlib import Path

import pytest

from tests.runner.plan import default_tier, release_tier
from tests.seeds import failed_seeds

ROOT = Path(__file__).parents[2]


def test_release_tier_leaves_out_no_folder_and_no_marker():
    tests = ROOT / "tests"
    files = [path.relative_to(tests) for path in tests.rglob("test_*.py")]
    for folder in {str(file) if file.parts[0] == "hosts" else file.parts[0] for file in files}:
        markers = [s.markers for s in release_tier([], 1) if f"tests/{folder}" in s.command]
        assert markers in ([()], [("not alone",), ("alone",)]), folder


@pytest.mark.parametrize("folder", ["integration", "e2e"])
def test_default_tier_runs_each_test_in_exactly_one_step(folder):
    steps = [step for step in default_tier() if f"tests/{folder}" in step.command]
    for is_alone, is_shared in product([False, True], repeat=2):
        marks = {"alone": is_alone, "shared_cluster": is_shared, "release": False}
        assert sum(eval(step.words()[-1], marks) for step in steps) == 1, (is_alone, is_shared)


def test_each_failed_seed_belongs_to_an_existing_test():
    for test in failed_seeds(ROOT):
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / file).read_text(), test
