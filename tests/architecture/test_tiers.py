"""The release tier runs every test, and every seed that once failed."""

from pathlib import Path

from tests.runner.plan import release_tier
from tests.seeds import failed_seeds

ROOT = Path(__file__).parents[2]


def test_release_tier_leaves_out_no_folder_and_no_marker():
    tests = ROOT / "tests"
    for folder in {path.relative_to(tests).parts[0] for path in tests.rglob("test_*.py")}:
        markers = [s.markers for s in release_tier([], 1) if f"tests/{folder}" in s.command]
        assert markers in ([()], [("not alone",), ("alone",)]), folder


def test_each_failed_seed_belongs_to_an_existing_test():
    for test in failed_seeds(ROOT):
        file, _, name = test.partition("::")
        assert f"def {name}(" in (ROOT / file).read_text(), test
