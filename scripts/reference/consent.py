"""Which risky changes need consent."""

from scripts.reference.markdown import REFERENCE, filled, table
from shoal.model.apps.consent import CONSENT

PAGE = REFERENCE / "apps.md"


def page_text() -> str:
    rows = (
        (f"`{kind}`", rule.change, "Stops" if rule.stops else "Tells", rule.reason)
        for kind, rule in CONSENT.items()
    )
    return filled(PAGE, {"consent": table(("Kind", "Change", "Shoal", "Reason"), rows)})
