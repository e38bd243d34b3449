"""Checks users' requests about replicated volumes, and turns them into records to store."""

from collections.abc import Mapping, Sequence
from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.orchestration.replication.groups import services_using
from manager.orchestration.scheduler.replicated_volumes import has_plain_volume, hostname_of
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.state.keyed_changes import put
from manager.state.view import View
from manager.volumes.replication.status import status_of
from shoal.model.api.replicated_volumes import VolumeChange, VolumeState
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.changes import Change, Delete, Group
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.volumes.local_volumes import volume_mounts

_MAX_VOLUMES, _MAX_NAME = 20, 255
_NAMED = 8


class RequestPlan(msgspec.Struct):
    """The requests to store and to withdraw, and what to tell the user.

    `volumes`: those for which the client waits, also because of an earlier request.
    """

    requests: list[VolumeRequest] = []
    withdrawn: list[VolumeRequest] = []
    volumes: list[str] = []
    node: str = ""
    effects: list[str] = []

    def add(self, request: VolumeRequest) -> None:
        self.requests.append(request)
        self.volumes.append(request.name)

    @property
    def change(self) -> VolumeChange:
        return VolumeChange(
            volumes=tuple(self.volumes), node=self.node, effects=tuple(self.effects)
        )

    def group(self, view: View, now: datetime) -> Group:
        """Return the changes; each request replaces the volume's earlier one."""
        changes: list[Change] = [Delete(request) for request in self.withdrawn]
        stamped = (replace(new, created_at=now, updated_at=now) for new in self.requests)
        changes += (put(view, request) for request in stamped)
        return Group(tuple(changes), f"on {self.node}" if self.node else "")


def request_for(
    name: str,
    action: Action,
    *,
    uid: str = "",
    node: NodeID | None = None,
    size: int = 0,
    labels: Mapping[str, str] | None = None,
) -> VolumeRequest:
    identity = VolumeRequest.id_for(name)
    return VolumeRequest(
        id=identity, action=action, uid=uid, node=node, size=size, labels=labels or {}
    )


def checked_names(names: Sequence[str]) -> tuple[str, ...]:
    """Return the names of a request, each once."""
    if not 0 < len(names) <= _MAX_VOLUMES or not all(0 < len(n) <= _MAX_NAME for n in names):
        raise InvalidArgument(
            f"name 1 to {_MAX_VOLUMES} volumes, with at most {_MAX_NAME} characters each",
            field="Volumes",
        )
    return tuple(dict.fromkeys(names))


def find_replicated(view: View, name: str) -> ReplicatedVolume:
    if (volume := view.keyed(ReplicatedVolume, name)) is None:
        raise NotFound(f"there is no replicated volume {name}: see `shoal volume ls`")
    return volume


def plain_nodes(view: View, name: str) -> list[Node]:
    """Return the nodes that have reported a plain volume of this name."""
    return [node for node in view.nodes() if has_plain_volume(view, node.id, name)]


def services_with(view: View, names: Sequence[str]) -> list[Service]:
    """Return the services that mount one of these volumes by its fixed name."""
    return [
        service
        for service in view.services()
        if any(mount.source in names for mount in volume_mounts(service.spec))
    ]


def pending_request(view: View, name: str) -> VolumeRequest | None:
    request = view.keyed(VolumeRequest, name)
    return request if request is not None and not request.error else None


def check_not_held(view: View, names: Sequence[str]) -> None:
    for hold in view.all_keyed(VolumeHold):
        if held := set(hold.volumes).intersection(names):
            raise Conflict(f"volume {min(held)} is being copied or restored: try again later")


def check_usable(view: View, volume: ReplicatedVolume, *, repeats: Action) -> None:
    """Raise unless a volume works, and is idle or busy with the action that is repeated."""
    check_not_held(view, [volume.name])
    status, pending = status_of(view, volume), pending_request(view, volume.name)
    if status.state in (VolumeState.UNAVAILABLE, VolumeState.UNCONFIRMED):
        raise FailedPrecondition(f"volume {volume.name} is {status.state}: {status.message}")
    if status.is_busy and not (pending is not None and pending.action is repeats):
        # A conversion that finds no node for its second copy can still be undone.
        undoes = repeats is Action.REVERT and pending and pending.action is Action.REPLICATE
        if not undoes:
            raise Conflict(
                f"volume {volume.name} is busy ({status.state}): {status.message}. Try again"
                " when that has ended"
            )


def stop_effect(view: View, names: Sequence[str], when: str) -> list[str]:
    """Return a sentence about the running services that a change interrupts, if any."""
    running = sorted(
        service.spec.name
        for service in services_with(view, names)
        if any(task.wanted and not task.ended for task in view.tasks_of_service(service.id))
    )
    if not running:
        return []
    subject = "Service {} stops" if len(running) == 1 else "Services {} stop"
    return [f"{subject.format(first_names(running, _NAMED))} {when}."]


def plan_removal(view: View, name: str) -> RequestPlan:
    """Plan to delete a volume and all its copies."""
    volume, plan = find_replicated(view, name), RequestPlan()
    record = volume.record
    check_not_held(view, [name])
    for spec in services_using(view, name):
        raise Conflict(f"volume {name} is in use by service {spec.name}: remove that first")
    plan.add(request_for(name, Action.REMOVE, uid=record.uid))
    for node_id in dict.fromkeys((*record.copies, *volume.former)):
        host, node = hostname_of(view, volume, node_id), view.node(node_id)
        if node is None:
            plan.effects.append(f"Its copy stays on the disk of {host}, which was removed.")
        elif is_lost(node):
            plan.effects.append(f"{host} is down, and deletes its copy when it returns.")
    return plan
