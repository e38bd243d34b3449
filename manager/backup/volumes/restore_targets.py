"""Finds the volume that a snapshot replaces, and the node on which it is restored. Pure."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from shlex import quote

from msgspec.structs import replace

from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.coverage import FIRST_COPY, AppVolume, mount_name, volumes_of_app
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.lookup import find_node
from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.path_pins import pinned_node, pins_of
from manager.orchestration.scheduler.volume_advice import is_lost, why_ruled_out
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.member_groups import groups_of_app
from manager.state.sidecars import linked_services
from manager.state.view import View
from manager.volumes.replication.primary_only import primary_name
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.states import NodeRole
from shoal.model.volumes.local_volumes import volume_mounts
from shoal.model.volumes.locations import VolumeClaim

NOWHERE = NodeID("")


def targets_of(view: View, app: str) -> list[AppVolume]:
    """Return an app's volumes, and those that its tasks have yet to use."""
    found = volumes_of_app(view, app)
    for service in view.services_of_app(app):
        for mount in volume_mounts(service.spec):
            if "{{" not in mount.source and all(v.name != mount.source for v in found):
                place = mount_name(service.spec, mount.target)
                found.append(replace(unused_volume(view, app, mount.source), mount=place))
    return found


def target_for(
    view: View, saved: Saved, source: str, app: str, targets: Sequence[AppVolume]
) -> AppVolume | None:
    """Return the volume of `app` with the snapshot's name, or else with its mount point."""
    name = saved.repository
    if name.startswith(f"{source}_"):
        name = f"{app}{name.removeprefix(source)}"
    if not view.services_of_app(app):
        is_known = not saved.is_anonymous and saved.copy == FIRST_COPY
        has_own_name = app == source or name != saved.repository
        return unused_volume(view, app, name) if is_known and has_own_name else None
    named = [target for target in targets if target.name == name]
    candidates = named or [t for t in targets if saved.mount and t.mount == saved.mount]
    return next((target for target in candidates if target.copy == saved.copy), None)


def unused_volume(view: View, app: str, volume: str) -> AppVolume:
    """Locate a volume that no task of the app has used, where the scheduler would find it."""
    outdated = outdated_copies(view)
    places = [
        (c.node_id, c.hostname) for c in view.all_keyed(VolumeClaim) if c.volume == volume
    ]
    places += [
        (task.node_id, node.name)
        for service in services_using(view, volume)
        for task in view.tasks_of_service(service.id)
        if task.wanted and task.node_id is not None and (node := view.node(task.node_id))
    ]
    places += [
        (node.id, node.name)
        for node in sorted(view.nodes(), key=is_lost)
        if volume in report_of(view, node.id).local and (node.id, volume) not in outdated
    ]
    if (replicated := view.keyed(ReplicatedVolume, volume)) is not None:
        places = [(replicated.record.primary, primary_name(view, replicated))]
    node_id, hostname = places[0] if places else (NOWHERE, "")
    return AppVolume(
        app=app, name=volume, copy=FIRST_COPY, volume=volume, node_id=node_id, hostname=hostname
    )


def is_homeless(view: View, volume: AppVolume) -> bool:
    """Whether a volume has no node yet, or one that is down or removed."""
    return is_lost(view.node(volume.node_id))


def restored_as(saved: Saved, target: AppVolume) -> RestoredVolume:
    return RestoredVolume(
        repository=saved.repository,
        snapshot=saved.snapshot,
        taken_at=saved.taken_at,
        method=saved.method,
        size=saved.size,
        name=target.name,
        copy=target.copy,
        volume=target.volume,
        node_id=target.node_id,
        hostname=target.hostname,
    )


def placed(
    view: View,
    pairs: Sequence[tuple[Saved, AppVolume]],
    wanted: str,
    earlier: Iterable[RestoredVolume] = (),
) -> Iterator[RestoredVolume]:
    """Give each volume its node. Volumes that were on one node stay together.

    `earlier` are the volumes that the same restore has placed already.
    """
    chosen = {volume.volume: volume.node_id for volume in earlier}
    nodes: dict[NodeID, Node] = {}
    taken = {(c.volume, c.node_id) for c in view.all_keyed(VolumeClaim)}
    for saved, target in pairs:
        restored = restored_as(saved, target)
        if is_homeless(view, target):
            if target.node_id not in nodes:
                group = [other for _, other in pairs if other.node_id == target.node_id]
                node = nodes[target.node_id] = _choose(view, group, taken, wanted, chosen)
                chosen |= {other.volume: node.id for other in group}
                taken |= {(other.volume, node.id) for other in group}
            restored = replace(
                restored,
                node_id=nodes[target.node_id].id,
                hostname=nodes[target.node_id].name,
                lost_node=target.node_id or None,
                lost_hostname=target.hostname,
            )
        yield restored


def _nodes_of_peers(
    view: View, app: str, services: set[str], homes: Mapping[str, NodeID]
) -> Counter[NodeID]:
    """Count by node the other members of these services' clusters; `homes` is by volume."""
    groups = (g for g in groups_of_app(view, app) if services.intersection(g.services))
    peers = (view.service_named(name) for g in groups for name in set(g.services) - services)
    return Counter(
        node
        for peer in filter(None, peers)
        for node in {homes[m.source] for m in volume_mounts(peer.spec) if m.source in homes}
    )


def _choose(
    view: View,
    group: Sequence[AppVolume],
    taken: set[tuple[str, NodeID]],
    wanted: str,
    chosen: Mapping[str, NodeID],
) -> Node:
    """Pick a node on which the volumes' services can run, near the app's other data."""
    services = {s.id: s for volume in group for s in services_using(view, volume.volume)}
    linked = [other for s in services.values() for other in (s, *linked_services(view, s.spec))]
    own = volumes_of_app(view, group[0].app)
    names = {service.spec.name for service in linked}
    related = {volume.node_id for volume in own if names & {*volume.services}}

    peers = _nodes_of_peers(
        view, group[0].app, names, {v.volume: v.node_id for v in own} | {**chosen}
    )

    def obstacle(node: Node) -> str:
        if not node.is_connected:
            return "it is down"
        if not accepts_new_tasks(node):
            return (
                f"it accepts no tasks: run `shoal node activate {quote(node.name)}` as an admin"
            )
        for volume in group:
            if (volume.volume, node.id) in taken:
                return f"another replica has its volume {volume.volume} there"
        return next(filter(None, (why_ruled_out(service.spec, node) for service in linked)), "")

    def rank(node: Node) -> tuple[int | str, ...]:
        pins = (pinned_node(view, s.spec, pin) for s in linked for pin in pins_of(view, s.spec))
        return (
            bool(obstacle(node)),
            node.id not in {*related, *pins},
            peers[node.id],
            any(volume.volume in report_of(view, node.id).local for volume in group),
            all(volume.node_id != node.id for volume in own),
            node.role is NodeRole.MANAGER,
            view.totals(node.id).tasks,
            node.name,
        )

    candidates = [node for node in view.nodes() if node.is_connected] or list(view.nodes())
    node = find_node(view, wanted) if wanted else min(candidates, key=rank)
    if why := obstacle(node):
        where = f"on {node.name}:" if wanted else f"on any node; of {node.name}:"
        raise FailedPrecondition(f"volume {group[0].name} cannot be restored {where} {why}")
    return node
