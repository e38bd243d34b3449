"""No field is lost when one Shoal version rewrites a record stored by another.

During an upgrade, managers of both versions rewrite the same objects. A downgraded host reads
the files of the newer version.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

import msgspec

from tests.upgrade import stored
from tests.upgrade.difference import lost
from tests.upgrade.versions import TODAY, Version


def records(lines: bytes) -> dict[str, list[object]]:
    """Decode the records and group them by kind."""
    found = defaultdict(list)
    for line in lines.splitlines():
        kind, _, record = line.partition(b" ")
        found[kind.decode()].append(msgspec.json.decode(record))
    return found


def rewritten(writer: Version, by: Version) -> Iterator[tuple[str, object, object]]:
    """Yield each record of a shared kind, as `writer` wrote it and `by` rewrote it."""
    written = writer.describe("stored.py", "write")
    before, after = records(written), records(by.run("stored.py", "rewrite", told=written))
    assert writer is TODAY or after.keys() == before.keys(), "a stored kind is no longer read"
    for kind in after:
        for original, other in zip(before[kind], after[kind], strict=True):
            yield kind, original, other


def where(kind: str, sentences: Iterable[str]) -> set[str]:
    return {f"{kind}: {sentence.partition(':')[0]}" for sentence in sentences}


def test_release_preserves_records_written_by_current_version(release: Version) -> None:
    gone: set[str] = set()
    for kind, before, after in rewritten(TODAY, by=release):
        if kind.startswith(stored.STORE):
            gone |= where(kind, lost(before, after))
        else:  # a host's file may have unknown fields, but known ones must keep their values
            gone |= where(kind, lost(after, before))
    assert gone == set(), "new data needs a key of its own: docs/design/versions.md"


def test_current_version_preserves_records_written_by_release(release: Version) -> None:
    gone: set[str] = set()
    for kind, before, after in rewritten(release, by=TODAY):
        gone |= where(kind, lost(before, after))
    assert gone == set()
