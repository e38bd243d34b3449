"""Every route, flag, setting, label and message of a release still exists."""

from itertools import product

import msgspec
import pytest

from tests.upgrade.difference import lost
from tests.upgrade.versions import TODAY, Version


@pytest.mark.parametrize("script", ["routes.py", "vocabulary.py"])
def test_the_interfaces_of_a_release_still_exist(release: Version, script: str) -> None:
    before, today = (
        msgspec.json.decode(version.describe(script)) for version in (release, TODAY)
    )
    assert list(lost(before, today)) == []


NEVER_SENT = {"Failure", "_Version"}
"""Classes of the model that stay in one process."""


def unreadable(sender: Version, reader: Version) -> list[str]:
    """Return the keys that the reader requires of a class, and the sender may leave out."""
    sent, read = (msgspec.json.decode(v.describe("json_fields.py")) for v in (sender, reader))
    found = []
    for name in sorted(sent.keys() & read.keys() - NEVER_SENT):
        pairs = product(read[name], sent[name])
        missing = min((set(r["required"]) - set(s["always sent"]) for r, s in pairs), key=len)
        found += (f"{name}.{key}" for key in sorted(missing))
    return found


def test_a_field_that_a_release_does_not_send_has_a_default(release: Version) -> None:
    assert unreadable(release, TODAY) == []


def test_the_fields_that_a_release_requires_are_still_sent(release: Version) -> None:
    assert unreadable(TODAY, release) == []
