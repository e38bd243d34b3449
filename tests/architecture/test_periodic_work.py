"""Backups have one schedule and one verifier, and paused work has one table."""

import re
from pathlib import Path

import pytest

from manager.state import pauses

ROOT = Path(__file__).resolve().parents[2]
RULES = {
    "ask due_at in manager/backup/due.py": (
        "manager/backup",
        r"\bnext_run\b|\bJob\(|LONGEST_SLEEP =|> now \+|abs\([^\n]*\bnow\b",
        {
            "manager/backup/due.py": "the schedule",
            "manager/backup/definitions/saving.py": "the age of a cache entry, not of a job",
        },
    ),
    "verify a repository with Checks": (
        "manager",
        r"except RepositoryDamaged|repository\.verify\(",
        {
            "manager/backup/storage/checks.py": "the verifier",
            "manager/backup/images/verification.py": "passes it a check that takes the lock",
        },
    ),
    "add a row to manager/state/pauses.py, and ask that": (
        "manager",
        r"\bawaits_take_over\(",
        {
            "manager/state/pauses.py": "the table",
            "manager/state/view.py": "defines it, and is below the table",
            "manager/api/backups/cluster.py": "a new schedule's place may be the old cluster's",
            "manager/backup/recreation/later_definitions.py": "ends with the take-over",
            "manager/backup/recreation/recreation_report.py": "advises the take-over",
        },
    ),
    "only pauses.pause marks records after a restore": (
        "manager",
        r"is_restored=True",
        {
            "manager/state/pauses.py": "the table",
            "manager/backup/volume_restore/restore_job.py": "a restored volume is not paused",
        },
    ),
}
"""By advice: a folder, a pattern, and the modules that may have it."""


@pytest.mark.parametrize("advice", RULES)
def test_only_listed_modules_decide_what_is_due_or_paused(advice: str) -> None:
    folder, pattern, allowed = RULES[advice]
    found = {
        str(path.relative_to(ROOT))
        for path in (ROOT / folder).rglob("*.py")
        if re.search(pattern, path.read_text())
    }
    assert found == allowed.keys(), advice


def test_every_pause_is_shown_to_users() -> None:
    rows = [row for row in vars(pauses).values() if isinstance(row, pauses.Pause)]
    assert rows == list(pauses.PAUSES)
    assert [row for row in rows if row.note] == list(pauses.RESTORABLE)
