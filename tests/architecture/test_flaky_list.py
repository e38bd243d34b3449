"""The tests that CI may run again exist, have a cause, and are not in `faults` or `upgrade`."""

from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_each_flaky_test_exists_and_has_a_cause():
    for line in (ROOT / "tests/flaky.txt").read_text().splitlines():
        if line.startswith("#"):
            continue
        test, _, cause = line.partition(" ")
        file, _, name = test.partition("::")
        assert f"def {name.partition('[')[0]}(" in (ROOT / file).read_text(), test
        assert Path(file).parts[1] in {"contract", "integration", "e2e"}, test
        assert cause, test
