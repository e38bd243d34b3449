"""Suggests commands that unblock a task waiting for its volumes' node. Pure."""

import re
from collections.abc import Mapping, Sequence
from shlex import join, quote
from typing import NamedTuple

from manager.orchestration.scheduler.volume_claims import can_abandon
from manager.view import View
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.shoal_labels import ABANDON_VOLUMES, abandoned_hosts
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState
from shoal.model.volumes.local_volumes import is_named_by_node

_SEPARATOR = re.compile(r"[\s,]")


class VolumeAdvice(NamedTuple):
    """Commands for a waiting task.

    Attributes:
        move: moves the data to another node; empty if its node is down or removed.
        restore: restores the data from a backup; empty if it can be moved.
        abandon: starts the task without the data on the hosts `abandoned`.
    """

    move: str
    restore: str
    abandon: str
    abandoned: str

    def sentence(self) -> str:
        ways = [f"to move the data: {self.move}"] if self.move else []
        if self.restore:
            ways.append(f"bring the node back, or restore a backup: {self.restore}")
        ways.append(
            f"last resort, to start with an empty volume and without the data on"
            f" {self.abandoned}: {self.abandon}"
        )
        return "; ".join(ways)


def is_lost(node: Node | None) -> bool:
    """Whether the volumes of a node cannot be read: it is down or removed."""
    return node is None or node.state is NodeState.DOWN


def volume_advice(
    view: View,
    spec: ServiceSpec,
    required: Mapping[str, frozenset[NodeID]],
    hosts: Mapping[NodeID, str],
) -> VolumeAdvice:
    """Return the commands for a waiting task.

    `required` has each volume's nodes; `hosts` names the nodes that the task waits for.
    """
    away = [node for node in sorted(hosts) if can_abandon(spec, view.node(node))]
    leaving = away or sorted(hosts)[-1:]
    names = sorted(hosts[node] for node in leaving)
    # The label is a list, so it cannot hold a name with a space or a comma.
    entries = (node if _SEPARATOR.search(hosts[node]) else hosts[node] for node in leaving)
    label = ",".join(sorted({*abandoned_hosts(spec.labels), *entries}))
    rule_out = () if away else ("--constraint-add", f"node.id!={leaving[0]}")
    flags = (*rule_out, "--label-add", f"{ABANDON_VOLUMES}={label}")
    source = min(leaving, key=lambda node: is_lost(view.node(node)))
    volumes = [v for v, at in required.items() if source in at and not is_named_by_node(v)]
    is_readable = _answers(view.node(source))
    return VolumeAdvice(
        move=_move(volumes, hosts[source]) if is_readable else "",
        restore="" if is_readable else _restore(volumes),
        abandon=join(("docker", "service", "update", *flags, spec.name)),
        abandoned=", ".join(names),
    )


def _answers(node: Node | None) -> bool:
    return node is not None and node.state is NodeState.READY and node.lost_since is None


def _move(volumes: Sequence[str], host: str) -> str:
    return (
        f"shoal volume move {join(volumes)} --node {quote(host)} --to NODE" if volumes else ""
    )


def _restore(volumes: Sequence[str]) -> str:
    return " && ".join(f"shoal volume restore {quote(volume)} FILE" for volume in volumes)
