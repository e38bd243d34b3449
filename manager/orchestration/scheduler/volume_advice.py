"""Suggests commands that unblock a task waiting for its volumes' node. Pure."""

import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from shlex import join, quote
from typing import NamedTuple

from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.volume_claims import can_abandon, meets_constraints
from manager.orchestration.scheduler.volume_nodes import is_lost_disk_of_member
from manager.state.member_groups import group_of
from manager.state.service_steps import CONSTRAINTS, LABELS, AdviceStep, ServiceSteps, addition
from manager.state.serving import is_on_down_node
from manager.state.view import View
from manager.state.writer_handover import has_started
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.files.project_binds import bind_path, is_data_image, seed_images
from shoal.model.formats.wording import utc_text
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.services.constraints import first_unmet, label_of, parse_all
from shoal.model.shoal_labels import ABANDON_VOLUMES, abandoned_hosts
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState
from shoal.model.volumes.local_volumes import is_named_by_node, volume_mounts
from shoal.model.volumes.locations import OutdatedCopy, VolumeClaim

_SEPARATOR = re.compile(r"[\s,]")


class KeptCopy(NamedTuple):
    """The copy that a move left behind at the time `at`, on a node that still responds."""

    host: str
    at: datetime
    volumes: tuple[str, ...]

    @property
    def title(self) -> str:
        return f"the copy on {self.host} from {utc_text(self.at)}"

    @property
    def command(self) -> str:
        return join(("shoal", "volume", "use", *self.volumes, "--node", self.host))


class VolumeAdvice(NamedTuple):
    """Commands for a waiting task.

    Attributes:
        move: moves the data to another node; empty if its node is down or removed.
        restore: restores the data from a file; empty if it can be moved.
        app: the service's app, whose scheduled backups have a command of their own.
        kept: what a move to the lost node has left; usually newer than any backup.
        abandon: starts the task without the data on the hosts `abandoned`.
        binds: the project's paths that need no volume with `:ro`; empty if that does not help.
        is_member: the node is lost, and other members of the service's cluster run on. Nothing
            is restored then: a member that forgets its votes and writes can damage the cluster.
        rejoin: ends the drain that such a member waits for. It needs no empty volume then, and
            `move` is empty unless a node has no member.
        is_missing: the node is in the cluster but lacks the data, as after a cluster's restore.
    """

    move: str
    restore: str
    abandon: AdviceStep
    abandoned: str
    binds: str = ""
    is_member: bool = False
    kept: KeptCopy | None = None
    rejoin: str = ""
    app: str = ""
    is_missing: bool = False

    def sentence(self) -> str:
        ways = [f"to move the data: {self.move}"] if self.move else []
        if self.rejoin:
            return "; ".join((f"it rejoins the other members after: {self.rejoin}", *ways))
        if self.binds:
            ways.append(
                f"if the app only reads {self.binds}, add :ro in the Compose file and run shoal"
                " deploy, which keeps the volume"
            )
        opening = "if it writes there, " if self.binds else ""
        opening += "" if self.is_missing else "bring the node back, or "
        backup, restore = "a backup", self.restore
        if self.app:
            backup = "a scheduled backup, if it has one"
            restore = (
                f"{app_command('restore', self.app, ('--lost',))}; or a file from shoal volume"
                f" backup: {self.restore}"
            )
        if self.kept:
            ways.append(
                f"{opening}return to {self.kept.title}:"
                f" {self.kept.command}; only if you have a newer backup: {restore}"
            )
        elif self.restore:
            ways.append(f"{opening}restore {backup}: {restore}")
        if self.is_member:
            ways.append(
                f"{opening}replace this member with its program's own commands, since an older"
                " backup can damage the cluster of the others"
            )
        ways.append(
            f"last resort, to start with an empty volume and without the data on"
            f" {self.abandoned}: {self.abandon.text}"
        )
        return "; ".join(ways)


def is_lost(node: Node | None) -> bool:
    """Whether the volumes of a node cannot be read: it is down or removed."""
    return node is None or node.state is NodeState.DOWN


def why_ruled_out(spec: ServiceSpec, node: Node) -> str:
    """Name the constraint that a node does not meet, and the label that it needs; or ""."""
    placement = spec.task_template.placement
    unmet = first_unmet(parse_all(placement.constraints if placement else ()), node)
    if unmet is None:
        return ""
    why = f"the constraints of service {spec.name} rule it out: it needs {unmet.text}"
    if not (key := label_of(unmet)):
        return why
    change = (f"{key}={unmet.value}",) if unmet.equal else ("--rm", key)
    command = join(("shoal", "node", "label", node.name, *change))
    return f"{why}. To allow it, run `{command}`"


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
    flags = ["--label-add", f"{ABANDON_VOLUMES}={label}"]
    edits = [addition(LABELS, f"{ABANDON_VOLUMES}={label}")]
    if not away:
        flags = ["--constraint-add", f"node.id!={leaving[0]}", *flags]
        edits.append(addition(CONSTRAINTS, f"node.id!={leaving[0]}"))
    source = min(leaving, key=lambda node: is_lost(view.node(node)))
    volumes = [v for v, at in required.items() if source in at and not is_named_by_node(v)]
    is_readable, has_peer = _answers(home := view.node(source)), has_running_peer(view, spec)
    is_member = not is_readable and has_peer
    is_drained = home is not None and home.spec.availability == Availability.DRAIN
    rejoins = is_readable and has_peer and is_drained
    can_move = bool(nodes_without_member(view, spec)) if rejoins else is_readable
    return VolumeAdvice(
        rejoin=f"shoal node activate {quote(hosts[source])}" if rejoins else "",
        move=_move(volumes, hosts[source]) if can_move else "",
        restore="" if is_readable or is_member else _restore(volumes),
        abandon=ServiceSteps(view, spec).change(flags, *edits),
        abandoned=", ".join(names),
        binds="" if is_readable else _sent_binds(spec, required),
        is_member=is_member,
        is_missing=is_lost_disk_of_member(view, source),
        app=ServiceSteps(view, spec).app,
        kept=None if is_readable or is_member else kept_copy(view, volumes, hosts[source]),
    )


def kept_copy(view: View, volumes: Collection[str], lost_host: str) -> KeptCopy | None:
    """Return the newest copy of all these volumes that their move to a lost node has left."""
    by_node = defaultdict[NodeID, list[OutdatedCopy]](list)
    for (node, volume), copy in outdated_copies(view).items():
        if volume in volumes and copy.moved_to == lost_host and _answers(view.node(node)):
            by_node[node].append(copy)
    whole = (
        KeptCopy(copies[0].hostname, min(c.created_at for c in copies), tuple(sorted(volumes)))
        for copies in by_node.values()
        if len(copies) == len(volumes)
    )
    return max(whole, key=lambda copy: copy.at, default=None)


def has_running_peer(view: View, spec: ServiceSpec) -> bool:
    """Whether the service is a member of a cluster that still runs."""
    peers = group.services if (group := group_of(view, spec)) else ()
    return any(
        task.wanted and has_started(task) and not task.ended and not is_on_down_node(view, task)
        for peer in filter(None, map(view.service_named, peers))
        for task in view.tasks_of_service(peer.id)
    )


def nodes_without_member(view: View, spec: ServiceSpec) -> list[str]:
    """Name the nodes that could take a member, and have no task or volume of its group."""
    names = group.services if (group := group_of(view, spec)) else ()
    taken = {
        task.node_id
        for service in filter(None, map(view.service_named, names))
        for task in view.tasks_of_service(service.id)
        if task.wanted and not task.ended
    } | {claim.node_id for name in names for claim in view.all_keyed(VolumeClaim, name)}
    return [
        node.name
        for node in view.nodes()
        if node.id not in taken and _answers(node) and meets_constraints(spec, node)
        if node.spec.availability == Availability.ACTIVE
    ]


def _sent_binds(spec: ServiceSpec, volumes: Collection[str]) -> str:
    """Name the volumes' paths, if all are writable binds whose files came from the project."""
    paths = {
        mount.source: bind_path(mount)
        for mount in volume_mounts(spec)
        if mount.source in volumes and not mount.read_only
        if (images := list(seed_images(mount))) and not any(map(is_data_image, images))
    }
    return ", ".join(paths.values()) if len(paths) == len(volumes) else ""


def _answers(node: Node | None) -> bool:
    return node is not None and node.state is NodeState.READY and node.lost_since is None


def _move(volumes: Sequence[str], host: str) -> str:
    return (
        f"shoal volume move {join(volumes)} --node {quote(host)} --to NODE" if volumes else ""
    )


def _restore(volumes: Sequence[str]) -> str:
    return " && ".join(f"shoal volume restore {quote(volume)} FILE" for volume in volumes)
