"""Known bugs of etcd versions that matter to Shoal. Pure.

`shoal doctor` warns of them, and the manager logs them when a cluster is created.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

Version = tuple[int, ...]

STORES_PROMOTIONS: Version = (3, 5, 20)
"""The first etcd 3.5 since 3.5.0 that writes a learner's promotion to its file."""


class KnownBug(NamedTuple):
    """A bug of etcd versions from `since` up to, not including, `fixed_in`."""

    since: Version
    fixed_in: Version
    what: str
    is_severe: bool = False


# From the change log of etcd 3.5, up to 3.5.33. Bugs of features that Shoal does not use, such
# as etcd's own authentication or an update of a learner's address, are left out.
KNOWN_BUGS = (
    KnownBug(
        (3, 5, 0),
        (3, 5, 3),
        "may corrupt its data when it is killed under load",
        is_severe=True,
    ),
    KnownBug(
        (3, 5, 0),
        (3, 5, 6),
        "may lose a single member's last write in a crash, and get a wrong revision if it"
        " crashes during a defragmentation",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 8),
        "may send a watcher old events after a restore from the leader's snapshot, and its"
        " progress notifications overtake events (Shoal periodically resyncs its state)",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 13),
        "may wrongly revoke leases on a former leader, and lose events of a watch that"
        " falls behind a compaction (Shoal then restarts its sessions and watches)",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 17),
        "may crash if a defragmentation fails (Shoal restarts it)",
    ),
    KnownBug(
        (3, 5, 1),
        STORES_PROMOTIONS,
        "does not store that a joining member became a voter, which stops an upgrade to etcd"
        " 3.6 (Shoal repairs that once it runs a fixed version)",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 22),
        "may omit a deletion from a watch, or repeat old events (Shoal periodically resyncs its"
        " state)",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 23),
        "may corrupt a member that gets a snapshot during a defragmentation (Shoal defragments"
        " only a member that has caught up)",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 25),
        "may keep other members after --force-new-cluster (Shoal removes them)",
    ),
    KnownBug(
        (3, 4, 0),
        (3, 5, 28),
        "may renew a revoked lease, or answer a read with old data after a pause or an election"
        " (Shoal's writes check the leader's epoch and the objects' revisions)",
    ),
)


def known_bugs_of(number: Version) -> Iterable[KnownBug]:
    return (bug for bug in KNOWN_BUGS if bug.since <= number < bug.fixed_in)


def find_version(output: str) -> Version:
    """Return the first version number in a program's output; () if there is none."""
    found = re.search(r"(\d+)\.(\d+)(?:\.(\d+))?", output)
    return tuple(int(part) for part in found.groups() if part is not None) if found else ()


def version_text(number: Version) -> str:
    """Format `(3, 5, 8)` as `3.5.8`."""
    return ".".join(map(str, number))
