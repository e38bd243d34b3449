"""Finds the services that are about to start on empty volumes. Pure.

A volume counts as new only if every node that the service has not abandoned reports that it has
none of that name. Nothing tells that about host paths, file servers and volume plugins, so
their data never counts as new.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from manager.orchestration.scheduler.volume_claims import is_abandoned
from manager.state.app_policies.restores import is_being_restored
from manager.state.app_policies.service_data import has_data
from manager.state.view import View, adopted_volumes
from shoal.model.apps.first_starts import FirstStarts
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.defaults import mounts_in
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.objects import Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.volumes.data_mounts import Storage, data_mounts
from shoal.model.volumes.local_volumes import is_named_by_node
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim

_NAMED = 5


class NewData(NamedTuple):
    """`owners` have at least one new volume. `is_all`: there is some, and no other data."""

    owners: tuple[Service, ...] = ()
    is_all: bool = False

    @property
    def description(self) -> str:
        names = first_names([short_name(owner.spec) for owner in self.owners], _NAMED)
        return f"{'the' if self.is_all else 'some'} data of {names} is new"


def new_data(view: View, services: Iterable[Service]) -> NewData:
    """Return which of the services will write to a volume that does not exist now."""
    owners, has_old_data = [], False
    for service in services:
        adopted = adopted_volumes(view, service)
        anonymous = (
            (Storage("volume", name) for name in adopted.names.values()) if adopted else ()
        )
        storages = (*data_mounts(service.spec).values(), *anonymous)
        are_new = [_is_new(view, service, storage) for storage in storages]
        has_old_data |= not all(are_new)
        if any(are_new):
            owners.append(service)
    return NewData(tuple(owners), is_all=bool(owners) and not has_old_data)


def unused_data(view: View, services: Iterable[Service], since: datetime) -> NewData:
    """Return the services with data, if all got new data that no ready task has had yet.

    A restore `since` that time has replaced it.
    """
    owners = tuple(service for service in services if has_data(view, service))
    app = app_of(owners[0].spec.labels) if owners else ""
    record, restore = view.keyed(FirstStarts, app), view.keyed(AppRestore, app)
    if record is None or (restore and max(restore.created_at, restore.updated_at) >= since):
        return NewData()
    starts = (record.services.get(owner.spec.name) for owner in owners)
    is_unused = all(start is not None and start.has_new_data for start in starts)
    return NewData(owners, is_all=True) if is_unused else NewData()


def _is_new(view: View, service: Service, storage: Storage) -> bool:
    name = storage.source
    if storage.type != "volume" or is_named_by_node(name) or _has_driver(service.spec, name):
        return False
    app = app_of(service.spec.labels)
    if view.keyed(ReplicatedVolume, name) is not None or is_being_restored(view, app):
        return False
    if _awaits_removed_node(view, service.spec, name):
        return False  # only a restore or the node's return lets it start
    nodes = (n for n in view.nodes() if not is_abandoned(view, service.spec, n.id, n.hostname))
    return all(_lacks(view, service, node.id, name) for node in nodes)


def _awaits_removed_node(view: View, spec: ServiceSpec, name: str) -> bool:
    return any(
        not is_abandoned(view, spec, claim.node_id, claim.hostname)
        for claim in view.all_keyed(VolumeClaim, spec.name)
        if claim.volume == name and view.node(claim.node_id) is None
    )


def _has_driver(spec: ServiceSpec, name: str) -> bool:
    """Whether a plugin or a driver option may give the volume files that exist already."""
    options = (mount.volume_options for mount in mounts_in(spec) if mount.source == name)
    drivers = (option.driver_config for option in options if option is not None)
    return any(d is not None and (is_volume_plugin(d.name) or d.options) for d in drivers)


def _lacks(view: View, service: Service, node: NodeID, name: str) -> bool:
    """A running task has the volume even if its node has not reported that yet."""
    known = view.keyed(NodeVolumes, node)
    is_mounted = any(
        mount.source == name
        for task in view.tasks_of_service(service.id)
        if task.node_id == node and task.status.state >= TaskState.STARTING and not task.ended
        for mount in mounts_in(task.service_spec)
    )
    return known is not None and known.report.lacks(name) and not is_mounted
