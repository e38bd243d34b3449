"""No field is lost when one Shoal version rewrites a record stored by another.

This version opens the data of every release. During a rolling upgrade, managers of the last
release rewrite the same objects, and a downgraded host reads the files of this version.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

import msgspec

from tests.upgrade import stored
from tests.upgrade.difference import lost
from tests.upgrade.versions import TODAY, Version

UNUSED_FIELDS = {
    "agent.images.on_disk.layers:Unpacked: blob is gone",
    "manager.store.election:Candidate: runs_rollouts is gone",
    "manager.store.election:Candidate: runs_shutdowns is gone",
}
"""Removed fields of a host's files and the leader key, which the last release does not need."""


def records(lines: bytes) -> dict[str, list[object]]:
    """Decode the records and group them by kind."""
    found = defaultdict(list)
    for line in lines.splitlines():
        kind, _, record = line.partition(b" ")
        found[kind.decode()].append(msgspec.json.decode(record))
    return found


def written_by(version: Version) -> bytes:
    return version.describe("stored.py", "write")


def rewritten(written: bytes, by: Version, *flags: str) -> Iterator[tuple[str, object, object]]:
    """Yield each record of a kind that `by` knows, before and after `by` rewrote it."""
    before = records(written)
    after = records(by.run("stored.py", "rewrite", *flags, told=written))
    assert by is not TODAY or after.keys() == before.keys(), "a stored kind is no longer read"
    for kind in after:
        for original, other in zip(before[kind], after[kind], strict=True):
            yield kind, original, other


def where(kind: str, sentences: Iterable[str]) -> set[str]:
    return {f"{kind}: {sentence.partition(':')[0]}" for sentence in sentences} - UNUSED_FIELDS


def lost_by_release(written: bytes, release: Version) -> set[str]:
    gone: set[str] = set()
    for kind, before, after in rewritten(written, release, "--keep-unknown"):
        if kind.startswith(stored.STORE):
            gone |= where(kind, lost(before, after))
        else:  # a host's file may have unknown fields, but known ones must keep their values
            gone |= where(kind, lost(after, before))
    return gone


def test_last_release_preserves_records_written_by_current_version(eighth: Version) -> None:
    assert lost_by_release(written_by(TODAY), eighth) == set()


def test_current_version_preserves_records_written_by_release(release: Version) -> None:
    gone: set[str] = set()
    for kind, before, after in rewritten(written_by(release), by=TODAY):
        gone |= where(kind, lost(before, after))
    assert gone == set()


def test_last_release_keeps_a_new_field_in_every_stored_kind(eighth: Version) -> None:
    with_new_field = b"".join(
        b"%s %s\n" % (kind.encode(), msgspec.json.encode({**record, "later": 1}))
        for kind, variants in records(written_by(TODAY)).items()
        if kind.startswith(stored.STORE)
        for record in variants
    )
    assert lost_by_release(with_new_field, eighth) == set()
