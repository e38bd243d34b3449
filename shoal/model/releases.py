"""Shoal versions, store formats and their compatibility (docs/design/versions.md). Pure."""

import re
from collections.abc import Mapping, Sequence

from msgspec import Struct

from shoal.model.errors import FailedPrecondition, InvalidArgument

STATE_FORMAT = 1
"""The newest format of stored records that this version reads."""

OLDEST_VERSION = "0.8.0"
"""The oldest version that runs beside this one. The data of every earlier version opens."""


class Release(Struct, frozen=True):
    """A version of Shoal, and the oldest one that it works with, or "" if it has not said."""

    version: str
    oldest: str = ""


class EngineVersion(Struct, frozen=True, rename="pascal"):
    """The part of an agent's answer to `GET /version` that has its version of Shoal."""

    git_commit: str

    @property
    def release(self) -> str:
        return self.git_commit.removeprefix("shoal-")


class Format(Struct, frozen=True):
    """A store format: Shoal's record format, and etcd's (major, minor) or () if unknown."""

    state: int = 1
    etcd: tuple[int, ...] = ()

    @property
    def text(self) -> str:
        return f"{self.state}, etcd {'.'.join(map(str, self.etcd)) or 'unknown'}"

    def reads(self, other: Format) -> bool:
        """Whether software that supports this format can open data of the other."""
        return self.state >= other.state and (not self.etcd or self.etcd >= other.etcd)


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
    return major, max(minor - 1, 0)


def _series_text(numbers: tuple[int, int]) -> str:
    return f"{numbers[0]}.{numbers[1]}"


def work_together(one: Release, other: Release) -> bool:
    """Whether two releases are compatible. The newer one decides: only it knows both."""
    older, newer = sorted((one, other), key=lambda release: series(release.version))
    return _oldest_series(newer) <= series(older.version)


def is_too_old(version: str) -> bool:
    """Whether a version is older than all that run beside this one."""
    return series(version) < series(OLDEST_VERSION)


def ways_to_upgrade(wanted: Release) -> str:
    """Return the two ways to a release for a cluster that is too old to run beside it."""
    return (
        f"upgrade all nodes to {_series_text(_oldest_series(wanted))} first, or stop Shoal on"
        " all hosts (`systemctl stop shoal`; containers keep running) and then install"
        f" {wanted.version} on each"
    )


def check_none_too_old(running: Mapping[str, str], wanted: Release) -> None:
    """Raise FailedPrecondition if running daemons are too old to run beside a release.

    `running` maps names of hosts to versions. An empty version counts as too old.
    """
    older = [
        f"{name} ({version or 'an older version'})"
        for name, version in sorted(running.items())
        if not version or series(version) < _oldest_series(wanted)
    ]
    if older:
        raise FailedPrecondition(
            f"Shoal {wanted.version} is too far from the version that runs on"
            f" {', '.join(older)}: {ways_to_upgrade(wanted)}"
        )


def check_step(present: Release, wanted: Release) -> None:
    """Raise FailedPrecondition unless a host may switch between these releases."""
    if work_together(present, wanted):
        return
    if series(wanted.version) < series(present.version):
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
        check_none_too_old({peer: peer_version}, wanted)
        raise FailedPrecondition(
            f"Shoal {wanted.version} is too far from {peer_version}, which {peer} runs: install"
            f" {present.version} on all nodes first"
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
