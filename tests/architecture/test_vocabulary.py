"""Every route, flag, abbreviation, setting, label and message of a release still exists."""

from itertools import product

import msgspec
import pytest

from manager.apps.plan.node_versions import NEWER_LABELS
from shoal.model import run_options
from shoal.model.releases import series
from tests.upgrade.difference import lost
from tests.upgrade.versions import TODAY, Version, since_third


@pytest.mark.parametrize("script", ["routes.py", "vocabulary.py"])
def test_the_interfaces_of_a_release_still_exist(release: Version, script: str) -> None:
    before, today = (
        msgspec.json.decode(version.describe(script)) for version in (release, TODAY)
    )
    assert list(lost(before, today)) == [], (
        "to keep an abbreviation, see `_RELEASED_FIRST` in shoal/cli/help/parser.py"
    )


def labels(version: Version) -> set[str]:
    """Return the `shoal.` labels that a version accepts."""
    words = msgspec.json.decode(version.describe("vocabulary.py"))
    options = (run_options.PREFIX + flag for flag in words["labels shoal.run."])
    return {*words["labels of services"], *words["labels of secrets and configs"], *options}


@since_third
def test_deploys_know_each_label_that_a_leader_of_a_release_rejects(release: Version) -> None:
    refused = {
        label
        for label, capability in NEWER_LABELS.items()
        if series(capability.since) > series(release.number)
    }
    assert refused == labels(TODAY) - labels(release)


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
