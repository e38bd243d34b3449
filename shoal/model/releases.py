"""Shoal versions, store formats and their compatibility (docs/design/versions.md). Pure."""

import re
from collections.abc import Sequence

from msgspec import Struct

from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.objects import KeyedObject

STATE_FORMAT = 1
"""The newest format of stored records that this version reads."""

FIRST_VERSION = "0.1.0"
"""The version assumed for a manager that reports none."""

CLUSTER_FORMAT = "cluster"
"""The key of the single `ClusterFormat` record."""


class Format(Struct, frozen=True):
    """A store format: Shoal's record format, and etcd's (major, minor) or () if unknown."""

    state: int = 1
    etcd: tuple[int, ...] = ()

    @property
    def text(self) -> str:
        return f"{self.state}, etcd {'.'.join(map(str, self.etcd)) or 'unknown'}"

    def reads(self, other: "Format") -> bool:
        """Whether software that supports this format can open data of the other."""
        return self.state >= other.state and (not self.etcd or self.etcd >= other.etcd)


class ClusterFormat(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The format to which the cluster was upgraded; absent before the first format upgrade.

    Managers of 0.1 ignore formats, so this record stops them on purpose: they parse it as a
    `Cluster`, fail at `rotation`, and log that field's value.
    """

    table = "format"
    format: Format = Format()
    rotation: str = ""


class MemberFormat(Struct, frozen=True, kw_only=True):
    """A manager's current store format, and the newest that its Shoal `version` supports."""

    version: str
    current: Format
    newest: Format


class HostRelease(Struct, frozen=True, kw_only=True):
    """An agent's report: its manager's version, and the format of its own etcd member."""

    manager_version: str = ""
    member: MemberFormat | None = None


class NodeRelease(Struct, frozen=True, kw_only=True):
    """A node's Shoal version; `version` is empty if the node does not respond."""

    id: str
    hostname: str
    is_manager: bool
    version: str = ""
    member: MemberFormat | None = None


class UpgradeStatus(Struct, frozen=True, kw_only=True):
    """The nodes' versions, and the cluster's format.

    Attributes:
        rises_to: a newer format that every manager supports.
        obstacles: why an upgrade cannot be finished now.
    """

    nodes: tuple[NodeRelease, ...]
    format: Format
    rises_to: Format | None = None
    obstacles: tuple[str, ...] = ()


def series(version: str) -> tuple[int, int]:
    """Return the major and the minor number of a version."""
    found = re.match(r"([0-9]{1,9})\.([0-9]{1,9})", version)
    if found is None:
        raise InvalidArgument(f"{version!r} is not a version like 0.2.0")
    return int(found[1]), int(found[2])


def are_adjacent(one: str, other: str) -> bool:
    """Whether two versions work together: they are at most one minor version apart.

    0.1 counts as 0.2, since 0.2 only added store keys. So 0.3 works with both.
    """
    (major, minor), (other_major, other_minor) = (
        max(series(version), (0, 2)) for version in (one, other)
    )
    return major == other_major and abs(minor - other_minor) <= 1


def check_step(present: str, wanted: str) -> None:
    """Raise FailedPrecondition unless a host may switch between these versions."""
    if are_adjacent(present, wanted):
        return
    major, minor = series(present)
    advice = (
        f"install {major}.{minor + 1} on all nodes first"
        if series(wanted) > (major, minor)
        else "a node can be downgraded only one minor version at a time"
    )
    raise FailedPrecondition(
        f"Shoal {wanted} is too far from {present}, which this host ran last: {advice}"
    )


def check_peer(present: str, wanted: str, peer: str, peer_version: str) -> None:
    """Raise FailedPrecondition if the new version is too far from a peer's."""
    low, high = sorted((series(present), series(peer_version)))
    comes_closer = low <= series(wanted) <= high
    if not comes_closer and not are_adjacent(wanted, peer_version):
        raise FailedPrecondition(
            f"Shoal {wanted} is too far from {peer_version}, which {peer} runs: install"
            f" {present} on all nodes first"
        )


def check_has_mesh(version: str) -> None:
    """Raise FailedPrecondition if a version cannot run a host of a WireGuard mesh."""
    if series(version) < (0, 3):
        raise FailedPrecondition(
            f"this host reaches its cluster through a WireGuard mesh, which Shoal {version}"
            " does not support: keep 0.3 or later, or run `docker swarm leave` here first"
        )


def check_format(version: str, newest: Format, stored: Format) -> None:
    """Raise FailedPrecondition if a version cannot open the store."""
    if not newest.reads(stored):
        raise FailedPrecondition(
            f"the store has format {stored.text}, but Shoal {version} on this host knows only"
            f" format {newest.text}: install the package of a version that has the format"
        )


def admission_refusal(own: str, stored: Format, version: str, newest: Format) -> str:
    """Return why a manager on `version` may not join managers on `own`, or ""."""
    if not are_adjacent(own, version):
        return f"Shoal {version} is too far from the managers' {own}: install that version"
    if not newest.reads(stored):
        return (
            f"the store has format {stored.text}, which Shoal {version} on the joining host"
            f" does not have: install the Debian package of Shoal {own} there"
        )
    return ""


def upgrade_status(nodes: Sequence[NodeRelease], risen: Format) -> UpgradeStatus:
    """Decide whether the format can be upgraded, given the nodes' versions."""
    managers = [node for node in nodes if node.is_manager]
    members = [node.member for node in managers if node.member is not None]
    latest = max((node.version for node in managers if node.version), key=series, default="")
    obstacles = tuple(filter(None, (_obstacle(node, latest, risen) for node in managers)))
    running = min((member.current.etcd for member in members), default=())
    current = Format(risen.state, max(risen.etcd, running))
    common = Format(
        min((member.newest.state for member in members), default=0),
        min((member.newest.etcd for member in members), default=()),
    )
    can_rise = not obstacles and common != current and common.reads(current)
    return UpgradeStatus(
        nodes=tuple(nodes),
        format=current,
        rises_to=common if can_rise else None,
        obstacles=obstacles,
    )


def _obstacle(manager: NodeRelease, latest: str, risen: Format) -> str:
    if not manager.version:
        return f"manager {manager.hostname} does not respond: start it, or demote it"
    if series(manager.version) < series(latest):
        return f"manager {manager.hostname} runs {manager.version}: install {latest} there"
    if manager.member is None or not manager.member.newest.etcd:
        return f"manager {manager.hostname} is not ready: wait for it, or unlock it"
    if not manager.member.newest.reads(risen):  # a backup was restored there
        return f"manager {manager.hostname} lacks format {risen.text}: install the package"
    return ""
