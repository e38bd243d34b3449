"""Decides whether a cluster can be upgraded, and in which order. Pure."""

import re
from collections.abc import Container, Sequence

from msgspec import Struct

from shoal.model.errors import FailedPrecondition
from shoal.model.releases import Release


class ClusterNode(Struct, frozen=True, kw_only=True):
    """A node as a manager sees it. `version` is empty if the node does not respond."""

    id: str
    name: str
    version: str
    is_ready: bool = True
    is_manager: bool = False
    is_leader: bool = False

    @property
    def is_healthy(self) -> bool:
        return self.is_ready and bool(self.version)


def upgrade_order(nodes: Sequence[ClusterNode], begun: Container[str]) -> list[ClusterNode]:
    """Return managers before workers, and the leader last of them, so it hands over once.

    The nodes whose IDs are in `begun` come first: a version that failed there must not spread.
    """
    return sorted(
        nodes,
        key=lambda node: (node.id not in begun, not node.is_manager, node.is_leader, node.name),
    )


def check_quorum(nodes: Sequence[ClusterNode], restarting: Container[str]) -> None:
    """Raise if managers are down, and the quorum needs one of those that would restart."""
    managers = [node for node in nodes if node.is_manager]
    down = [node.name for node in managers if not node.is_healthy]
    is_needed = len(managers) - len(down) <= len(managers) // 2 + 1
    if down and is_needed and any(n.is_healthy and n.id in restarting for n in managers):
        raise FailedPrecondition(
            "restarting a manager would cost the cluster its quorum, because these managers are"
            f" down: {', '.join(down)}. Start them or demote them, and run the command again."
        )


def check_no_downgrade(present: str, wanted: str) -> None:
    """Raise if a host has a later release than this command."""
    if _release(present) > _release(wanted):
        raise FailedPrecondition(
            f"it has Shoal {present}, which is newer than this command's {wanted}. Update Shoal"
            " on this machine, or downgrade with --package."
        )


def check_command(wanted: Release) -> tuple[str, ...]:
    """Return the command that asks a host's installed version about another one."""
    flags = (f"--oldest={wanted.oldest}",) if wanted.oldest else ()
    return "shoal", "upgrade", "check", wanted.version, *flags


def _release(version: str) -> list[int]:
    """Return the numbers of a release.

    >>> _release("0.10.2rc1")
    [0, 10, 2]
    """
    found = re.match(r"\d{1,9}(\.\d{1,9})*", version)
    return [int(number) for number in found[0].split(".")] if found else []
