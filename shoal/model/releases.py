"""Shoal versions, store formats and their compatibility (docs/design/versions.md). Pure."""

import re
from collections.abc import Sequence

from msgspec import Struct

from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.objects import KeyedObject

STATE_FORMAT = 1
"""The newest format of stored records that this version reads."""

# COMPAT(peer 0.1): 0.1 reports no version.
FIRST_VERSION = "0.1.0"
"""The version assumed for a manager that reports none."""

OLDEST_VERSION = "0.1.0"
"""The oldest version that this one takes over from, and shares a cluster with."""

CLUSTER_FORMAT = "cluster"
"""The key of the single `ClusterFormat` record."""


class Release(Struct, frozen=True):
    """A version of Shoal, and the oldest one that it works with, or "" if it has not said."""

    version: str
    oldest: str = ""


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

    COMPAT(peer 0.1): Managers of 0.1 ignore formats, so this record stops them on purpose: they
    parse it as a `Cluster`, fail at `rotation`, and log that field's value.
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


def _oldest_series(release: Release) -> tuple[int, int]:
    """Return how far back a release reaches; an unknown one, to the previous minor version."""
    if release.oldest:
        return series(release.oldest)
    major, minor = series(release.version)
    # COMPAT(peer 0.4): 0.4 declares this, and the earlier ones declare nothing.
    if (major, minor) <= (0, 4):
        return series(FIRST_VERSION)
    return major, max(minor - 1, 0)


def _series_text(numbers: tuple[int, int]) -> str:
    return f"{numbers[0]}.{numbers[1]}"


def work_together(one: Release, other: Release) -> bool:
    """Whether two releases are compatible. The newer one decides: only it knows both."""
    older, newer = sorted((one, other), key=lambda release: series(release.version))
    return _oldest_series(newer) <= series(older.version)


def accepts_only_neighbors(version: str) -> bool:
    """Whether a version's own check refuses all that is over one minor version away."""
    # COMPAT(peer 0.3): 0.2 and 0.3 have this fixed rule.
    return re.match(r"0\.[23]\b", version) is not None


def compatible_version(release: Release) -> str:
    """Return a release's version as 0.2 and 0.3 are told it. They read only the first numbers.

    >>> compatible_version(Release("0.5.0", oldest="0.1.0"))
    '0.3-compatible 0.5.0'
    >>> compatible_version(Release("0.9.0", oldest="0.4.0"))
    '0.9.0'
    """
    # COMPAT(peer 0.3): The fixed rule of 0.2 and 0.3 then accepts the release exactly if it
    # works with them.
    major, minor = max(_oldest_series(release), (0, 2))
    if (major, minor) > (0, 3) or series(release.version) <= (major, minor + 1):
        return release.version
    return f"{major}.{minor + 1}-compatible {release.version}"


def downgrade_steps(present: str, wanted: str) -> list[str]:
    """Return the versions that a host must run, in this order, before `wanted` starts there."""
    # COMPAT(peer 0.3): 0.2 and 0.3 start only after a neighboring version.
    major, minor = series(wanted)
    if not accepts_only_neighbors(wanted) or series(present) <= (major, minor + 1):
        return []
    step = f"{major}.{minor + 1}.0"
    return [*downgrade_steps(present, step), step]


def check_step(present: Release, wanted: Release) -> None:
    """Raise FailedPrecondition unless a host may switch between these releases."""
    if steps := " and then to ".join(downgrade_steps(present.version, wanted.version)):
        advice = f"it would refuse to start, so downgrade all nodes to {steps} first"
    elif work_together(present, wanted):
        return
    elif series(wanted.version) < series(present.version):
        advice = f"it can be downgraded only as far as {_series_text(_oldest_series(present))}"
    else:
        advice = f"install {_series_text(_oldest_series(wanted))} on all nodes first"
        if not wanted.oldest:
            advice += ", or give the oldest version that it upgrades from with --oldest"
    raise FailedPrecondition(
        f"Shoal {wanted.version} is too far from {present.version}, which this host ran last:"
        f" {advice}"
    )


def check_peer(present: Release, wanted: Release, peer: str, peer_version: str) -> None:
    """Raise FailedPrecondition if the new version is too far from a peer's."""
    low, high = sorted((series(present.version), series(peer_version)))
    comes_closer = low <= series(wanted.version) <= high
    of_peer = present if low == high else Release(peer_version)
    if not comes_closer and not work_together(wanted, of_peer):
        raise FailedPrecondition(
            f"Shoal {wanted.version} is too far from {peer_version}, which {peer} runs: install"
            f" {present.version} on all nodes first"
        )


def check_has_mesh(version: str) -> None:
    """Raise FailedPrecondition if a version cannot run a host of a WireGuard mesh."""
    # COMPAT(peer 0.2): Versions before 0.3 have no mesh.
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


def admission_refusal(
    managers: Release, stored: Format, joining: Release, newest: Format
) -> str:
    """Return why a manager of one release may not join managers of another, or ""."""
    own, version = managers.version, joining.version
    if not work_together(managers, joining):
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
