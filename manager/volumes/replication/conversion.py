"""Plans `shoal volume replicate`: from plain volumes to replicated ones, and back."""

from collections.abc import Iterator, Mapping, Sequence
from shlex import quote

import msgspec

from manager.cluster_objects.lookup import find_node
from manager.orchestration.replication.groups import group_of
from manager.orchestration.replication.nodes import (
    best_for_copies,
    obstacle,
    why_no_second_node,
)
from manager.orchestration.scheduler.replicated_volumes import hostname_of
from manager.state.view import View
from manager.volumes.replication.notices import failover_obstacles
from manager.volumes.replication.requests import (
    RequestPlan,
    check_not_held,
    check_usable,
    find_replicated,
    pending_request,
    plain_nodes,
    request_for,
    services_with,
    stop_effect,
)
from shoal.model.api.replicated_volumes import ReplicateRequest
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.units import format_size
from shoal.model.objects import Node
from shoal.model.replication.records import DEFAULT_SIZE, ROOM_FACTOR, Phase, ReplicatedVolume
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.shoal_labels import COPIES
from shoal.model.stack_labels import ANONYMOUS_LABEL
from shoal.model.volumes.copies_label import (
    initial_size,
    labelled_volumes,
    labels_of,
    mount_obstacle,
    read_size,
    service_obstacle,
)
from shoal.model.volumes.local_volumes import volume_mounts
from shoal.model.volumes.locations import OutdatedCopy, VolumeClaim, copy_name


class PlainVolume(msgspec.Struct, frozen=True, rename="pascal"):
    """A node's response to `docker volume inspect`, and the bytes in the volume's files."""

    driver: str = "local"
    labels: Mapping[str, str] | None = None
    options: Mapping[str, str] | None = None
    data_size: int = 0


def volumes_to_convert(view: View, request: ReplicateRequest) -> dict[str, Node]:
    """Return the node of each named volume that is still plain."""
    chosen = find_node(view, request.node) if request.node else None
    found = {}
    for name in request.volumes:
        if (volume := view.keyed(ReplicatedVolume, name)) is None:
            found[name] = chosen or _node_with(view, name)
        elif chosen is not None and chosen.id not in volume.record.copies:
            raise Conflict(f"there is a replicated volume {name} already, on other nodes")
    return found


def _node_with(view: View, name: str) -> Node:
    nodes = plain_nodes(view, name)
    claimed = {claim.node_id for claim in view.all_keyed(VolumeClaim) if claim.volume == name}
    current = [n for n in nodes if view.keyed(OutdatedCopy, copy_name(n.id, name)) is None]
    nodes = [node for node in nodes if node.id in claimed] or current or nodes
    if not nodes:
        raise NotFound(f"no such volume on any node: {name}; see `shoal volume ls`")
    if len(nodes) > 1:
        hosts = ", ".join(sorted(node.name for node in nodes))
        reason = f"volume {name} is on {hosts}"
        raise InvalidArgument(reason).with_option("Node", "--node", "choose one")
    return nodes[0]


def plan_replication(
    view: View, request: ReplicateRequest, inspected: Mapping[str, PlainVolume]
) -> RequestPlan:
    """Plan the conversion; `inspected` has each of `volumes_to_convert`."""
    nodes, plan = volumes_to_convert(view, request), RequestPlan()
    for name in request.volumes:
        if (node := nodes.get(name)) is None:
            _add_replicated(view, find_replicated(view, name), plan)
            continue
        if name not in inspected:
            raise Conflict(f"another command has changed volume {name} meanwhile: try again")
        size = _size(view, name, request.size)
        _check_plain(view, name, node, inspected[name])
        data = inspected[name].data_size
        _check_nodes(view, name, node, max(size or DEFAULT_SIZE, ROOM_FACTOR * data))
        if ROOM_FACTOR * data > (size or DEFAULT_SIZE):
            plan.effects.append(
                f"Volume {name} has {format_size(data)}, so each copy reserves about"
                f" {format_size(ROOM_FACTOR * data)} of its node's disk."
            )
        labels = inspected[name].labels or {}
        plan.add(request_for(name, Action.REPLICATE, node=node.id, size=size, labels=labels))
        plan.node = node.name
    if nodes:
        plan.effects += stop_effect(view, list(nodes), "while the files are copied")
        plan.effects.append("The original files stay until both copies are complete.")
        plan.effects += (
            f"Warning: {text}."
            for service in services_with(view, list(nodes))
            for text in failover_obstacles(view, service.spec, also=set(nodes))
        )
    return plan


def _add_replicated(view: View, volume: ReplicatedVolume, plan: RequestPlan) -> None:
    """Let a repeated command wait for the conversion that it has begun."""
    pending = pending_request(view, volume.name)
    if volume.record.phase is Phase.REVERTING or (pending and pending.action is Action.REVERT):
        raise Conflict(f"volume {volume.name} is being converted back: wait until that ends")
    plan.node = hostname_of(view, volume, volume.record.primary)
    if pending is not None and pending.action is Action.REPLICATE:
        plan.volumes.append(volume.name)
    else:
        plan.effects.append(f"Volume {volume.name} is replicated already.")


def _size(view: View, name: str, text: str) -> int:
    """Return the size that the user or a service's label asks for; 0 for the default."""
    if text:
        try:
            return read_size(text)
        except ValueError as error:
            raise InvalidArgument(f"the size {error}", field="Size") from None
    sizes = (
        initial_size(labels_of(mount))
        for service in services_with(view, [name])
        for mount in volume_mounts(service.spec)
        if mount.source == name and name in labelled_volumes(service.spec)
    )
    return max(sizes, default=0)


def _check_plain(view: View, name: str, node: Node, plain: PlainVolume) -> None:
    check_not_held(view, [name])
    for reason in _obstacles(view, name, node, plain):
        raise FailedPrecondition(f"volume {name} cannot be replicated: {reason}")


def _obstacles(view: View, name: str, node: Node, plain: PlainVolume) -> Iterator[str]:
    if plain.driver != "local":
        yield f"the plugin {plain.driver} stores it"
    if plain.options:
        yield "it has driver options, so its data is not in Shoal's directory"
    if ANONYMOUS_LABEL in (plain.labels or {}):
        yield "it is anonymous; copy its files to a named volume with `shoal volume backup`"
    if view.keyed(OutdatedCopy, copy_name(node.id, name)) is not None:
        yield f"its copy on {node.name} is outdated; see `shoal volume use`"
    yield from _obstacles_of_services(view, name, node)


def _obstacles_of_services(view: View, name: str, node: Node) -> Iterator[str]:
    for service in services_with(view, [name]):
        mounts = (mount for mount in volume_mounts(service.spec) if mount.source == name)
        yield from filter(None, (service_obstacle(service.spec), *map(mount_obstacle, mounts)))
    for claim in view.all_keyed(VolumeClaim):
        if claim.volume != name or (user := view.service_named(claim.service)) is None:
            continue
        if name not in (mount.source for mount in volume_mounts(user.spec)):
            if claim.node_id == node.id and any(
                "{{" in m.source for m in volume_mounts(user.spec)
            ):
                yield f"service {claim.service} names it with a placeholder; use a fixed name"
        elif claim.node_id != node.id:
            yield (
                f"{claim.service}.{claim.slot} has its own volume of that name on"
                f" {claim.hostname}, and would leave that data behind"
            )


def _check_nodes(view: View, name: str, node: Node, size: int) -> None:
    if reason := obstacle(view, node, size):
        raise FailedPrecondition(
            f"volume {name} is on {node.name}, which cannot hold a copy: {reason}"
        )
    sizes, specs = {name: size}, group_of(view, (name,)).specs
    if not best_for_copies(view, sizes, specs, (node.id,)):
        reason = why_no_second_node(view, sizes, specs, node.id)
        raise FailedPrecondition(f"volume {name} cannot be replicated: {reason}")


def plan_reversion(view: View, request: ReplicateRequest) -> RequestPlan:
    """Plan `--off`. It also cancels a conversion, and forgets one that has failed."""
    if request.node or request.size:
        raise InvalidArgument(
            "--off takes neither --node nor --size: the plain volume is made on the node that"
            " has the primary copy. To choose another node, first run `shoal volume move`"
        )
    plan, reverted = RequestPlan(), list[str]()
    for name in request.volumes:
        if (volume := view.keyed(ReplicatedVolume, name)) is None:
            _add_plain(view, name, plan)
            continue
        record = volume.record
        plan.node = hostname_of(view, volume, record.primary)
        if record.phase is not Phase.CONVERTING:
            check_usable(view, volume, repeats=Action.REVERT)
            reverted.append(name)
        plan.add(request_for(name, Action.REVERT, uid=record.uid))
    if reverted:
        plan.effects += stop_effect(view, reverted, "while the files are copied")
        plan.effects.append("Both copies stay until the plain volume is complete.")
        plan.effects += _label_advice(view, reverted)
    return plan


def _add_plain(view: View, name: str, plan: RequestPlan) -> None:
    request = view.keyed(VolumeRequest, name)
    if request is None and not plain_nodes(view, name):
        raise NotFound(f"no such volume on any node: {name}; see `shoal volume ls`")
    plan.withdrawn += [request] if request is not None else []
    plan.effects.append(f"Volume {name} is not replicated.")


def _label_advice(view: View, names: Sequence[str]) -> Iterator[str]:
    labelled = {v for s in services_with(view, names) for v in labelled_volumes(s.spec)}
    for name in sorted(labelled.intersection(names)):
        yield f"Remove the label {COPIES} of {quote(name)} too: `shoal status` reports it."
