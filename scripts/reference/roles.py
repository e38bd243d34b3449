"""The signs of jobs and servers, and what each command does with a service that has ended."""

from manager.state.app_policies.role_table import COLUMNS, TABLE
from manager.state.app_policies.roles import SIGNS
from scripts.reference.markdown import ROOT, filled, table

PAGE = ROOT / "docs" / "design" / "jobs.md"


def page_text() -> str:
    signs = ((sign.value, rule.kind.value.capitalize()) for sign, rule in SIGNS.items())
    header = ("What happens", *(kind.value.capitalize() for kind in COLUMNS))
    answers = (
        (occasion.value, *(answer.value for answer in row)) for occasion, row in TABLE.items()
    )
    return filled(
        PAGE, {"signs": table(("Sign", "Role"), signs), "commands": table(header, answers)}
    )
