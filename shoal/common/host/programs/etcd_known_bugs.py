"""Known bugs of etcd versions that matter to Shoal. Pure.

`shoal doctor` reports them, and the manager logs them once when a cluster is created.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

Version = tuple[int, ...]


class KnownBug(NamedTuple):
    """A bug of etcd versions from `since` up to, not including, `fixed_in`."""

    since: Version
    fixed_in: Version
    what: str
    is_severe: bool


# From the change logs of etcd 3.5. Bugs of features that Shoal does not use, such as etcd's
# own authentication, are left out.
KNOWN_BUGS = (
    KnownBug((3, 5, 0), (3, 5, 3), "may corrupt its data when it is killed under load", True),
    KnownBug(
        (3, 4, 0),
        (3, 5, 8),
        "may send a watcher old events after a restore from the leader's snapshot, and its"
        " progress notifications overtake events (Shoal periodically resyncs its state)",
        False,
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 13),
        "may wrongly revoke leases on a former leader, and lose events of a watch that"
        " falls behind a compaction (Shoal then restarts its sessions and watches)",
        False,
    ),
)


def known_bugs_of(number: Version) -> Iterable[KnownBug]:
    return (hole for hole in KNOWN_BUGS if hole.since <= number < hole.fixed_in)


def find_version(output: str) -> Version:
    """Return the first version number in a program's output; () if there is none."""
    found = re.search(r"(\d+)\.(\d+)(?:\.(\d+))?", output)
    return tuple(int(part) for part in found.groups() if part is not None) if found else ()


def version_text(number: Version) -> str:
    """Format `(3, 5, 8)` as `3.5.8`."""
    return ".".join(map(str, number))
