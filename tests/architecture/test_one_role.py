"""Only `role` guesses whether a service is a job, and only the table acts on that guess."""

import ast
import re
from functools import cache
from pathlib import Path

from manager.state.app_policies.role_table import COLUMNS, TABLE, Occasion
from manager.state.app_policies.roles import SIGNS, Sign

ROOT = Path(__file__).resolve().parents[2]
ROLES, ROLE_TABLE = "state/app_policies/roles.py", "state/app_policies/role_table.py"
UPTIME_WRITERS = {
    "apps/rollout/arrivals.py",
    "ingress/port_watch.py",
    "orchestration/services/uptimes.py",
}
ROLE_READERS = {
    ROLE_TABLE,
    "apps/plan/canary/live_changes.py",
    "apps/plan/order/canary_waits.py",
    "apps/verdict/verdict.py",
    "backup/definitions/definition.py",
    "backup/volume_restore/restore_requests.py",
    "backup/volume_restore/restore_start.py",
    "backup/volume_restore/running_jobs.py",
    "state/app_policies/failed_jobs.py",
    "state/app_policies/job_runs.py",
    "state/app_policies/limited_attempts.py",
}
"""Whoever decides if an ended service runs again asks `ruling` instead."""
GUESS = re.compile(
    r"_?(is|becomes)_(likely_|exited_|restored_|on_)?(server|seed|probation)"
    r"|_?is_(probabl[ey]_job|job_by_name)"
)


@cache
def sources() -> dict[str, str]:
    paths = (ROOT / "manager").rglob("*.py")
    return {str(path.relative_to(ROOT / "manager")): path.read_text() for path in paths}


def files_with(pattern: str) -> set[str]:
    return {name for name, text in sources().items() if re.search(pattern, text)}


def test_only_the_role_reads_how_long_a_service_has_run() -> None:
    readers = files_with(r"keyed\(\s*ServiceUptime")
    assert readers - UPTIME_WRITERS == {ROLES}, "add a `Sign`, and ask `role`"


def test_only_the_known_modules_ask_for_a_role() -> None:
    assert files_with(r"app_policies\.roles import (\([^)]*|.*)\brole\b") == ROLE_READERS


def test_no_other_function_is_named_like_a_guess() -> None:
    defined = {
        (name, node.name)
        for name in files_with(f"def {GUESS.pattern}")
        for node in ast.walk(ast.parse(sources()[name]))
        if isinstance(node, ast.FunctionDef) and GUESS.fullmatch(node.name)
    }
    assert defined == set()


def test_table_is_complete_and_some_command_reads_each_row() -> None:
    assert list(SIGNS) == list(Sign)
    assert {row: len(cells) for row, cells in TABLE.items()} == dict.fromkeys(
        Occasion, len(COLUMNS)
    )
    unread = [o for o in Occasion if not files_with(rf"Occasion\.{o.name}\b") - {ROLE_TABLE}]
    assert unread == []
