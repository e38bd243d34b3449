"""Only `manager.apps.verdict` decides whether a service works."""

import ast
import re
from pathlib import Path

from msgspec.structs import fields

from manager.apps.verdict import policy

ROOT = Path(__file__).resolve().parents[2]
VERDICT = ROOT / "manager/apps/verdict"
CALLERS = {
    "manager/api/apps/editor/verdicts.py",
    "manager/apps/commands/scale.py",
    "manager/apps/commands/start.py",
    "manager/apps/rollout/canary/controller.py",
    "manager/apps/rollout/following.py",
    "manager/apps/rollout/service_judge.py",
    "manager/backup/recreation/recreation_start.py",
}
REPORTERS = {
    "manager/backup/recreation/recreation_report.py",
    "manager/backup/volume_restore/restore_start.py",
}
"""They get verdicts from a caller."""
EVIDENCE = {"crashed", "crashes", "CRASHES", "is_settled", "monitor", "deadline_of"}
"""What a rule of a caller's own would have to read."""


def trees() -> dict[str, ast.Module]:
    paths = (p for p in (ROOT / "manager").rglob("*.py") if VERDICT not in p.parents)
    texts = {str(path.relative_to(ROOT)): path.read_text() for path in paths}
    return {name: ast.parse(text) for name, text in texts.items() if "apps.verdict" in text}


def called(tree: ast.Module) -> set[str]:
    calls = (node.func for node in ast.walk(tree) if isinstance(node, ast.Call))
    return {function.id for function in calls if isinstance(function, ast.Name)}


def test_only_the_known_callers_ask_for_a_verdict_and_none_makes_one() -> None:
    calls = {name: called(tree) for name, tree in trees().items()}
    assert {name for name in calls if calls[name] & {"verdict", "Watcher"}} == CALLERS
    made = {"Working", "Waiting", "Failed", "Policy"}
    assert {name for name in calls if calls[name] & made} == set()


def test_no_caller_counts_exits_or_times_of_its_own() -> None:
    found = {
        (name, word)
        for name, tree in trees().items()
        if name in CALLERS | REPORTERS
        for node in ast.walk(tree)
        if (word := getattr(node, "attr", None) or getattr(node, "id", None)) in EVIDENCE
    }
    assert found == set(), "add a field to `Policy`, and decide in `verdict`"


def test_design_page_has_each_policy_and_each_field_in_its_table() -> None:
    section = (ROOT / "docs/design/apps.md").read_text().partition("### The verdict")[2]
    named = set(re.findall(r"`(\w+)`", section.partition("\n## ")[0]))
    policies = {
        name for name, value in vars(policy).items() if isinstance(value, policy.Policy)
    }
    assert policies | {field.name for field in fields(policy.Policy)} <= named
