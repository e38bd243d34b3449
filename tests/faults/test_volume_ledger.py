"""The volume trial's invariants, on written histories."""

from pathlib import Path

import pytest

from tests.faults.volume_ledger import Ledger, deposed_commits, missing_commits


@pytest.mark.parametrize(
    ("stored", "violation"),
    [
        ({"a": (5, 5, 5)}, None),
        ({"a": (6, 6, 6)}, None),  # the last commit was stored, but never acknowledged
        ({"a": (4, 4, 4)}, "1 of 5 acknowledged commits of run a are missing"),
        ({"b": (5, 5, 5)}, "5 of 5 acknowledged commits of run a are missing"),
        ({"a": (5, 6, 6)}, "run a has 5 rows up to 6, and its counter is 6"),
        ({"a": (5, 5, 4)}, "run a has 5 rows up to 5, and its counter is 4"),
    ],
)
def test_lost_and_partial_commits_are_found(stored, violation) -> None:
    assert next(missing_commits({"a": 5}, stored), None) == violation


@pytest.mark.parametrize(
    ("lines", "is_violation"),
    [
        ("m2 b 0 20\nm2 b 1 21\nm1 a 2 19\n", False),  # it began before the failover
        ("m2 b 0 20\nm2 b 1 21\nm1 a 2 20.5\n", True),
        ("m2 b 0 20\nm1 a 2 22\n", False),  # m2 never got to write
        ("m2 b 0 20\nm2 b 1 21\nm1 c 0 22\nm1 c 1 23\n", False),  # a second failover
        ("m2 b 0 20\nm1 c 0 22\nm1 c 1 23\nm2 b 1 24\n", True),
    ],
)
def test_commit_of_a_deposed_primary_is_found(tmp_path: Path, lines, is_violation) -> None:
    (tmp_path / "ledger").write_text(f"m1 a 0 10\nm1 a 1 11\n{lines}")
    assert any(deposed_commits(Ledger(tmp_path / "ledger").runs())) == is_violation


def test_ledger_reads_a_line_once_it_is_complete(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path / "ledger")
    ledger.file.write_text("m1 a 0 10\nm1 a 1 11\nm1 a 2")
    assert ledger.acknowledged() == {"a": 1}
    ledger.file.write_text("m1 a 0 10\nm1 a 1 11\nm1 a 2 12\n")
    assert (ledger.acknowledged(), ledger.has_committed_since(11.5)) == ({"a": 2}, True)
