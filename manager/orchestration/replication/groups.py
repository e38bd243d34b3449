"""Finds the replicated volumes that must be on the same nodes. Pure.

A task runs on one node. So all replicated volumes of a service, of its sidecars, and of the
services that share a volume with them, have the same primary and fail over together.
"""

from collections.abc import Iterable
from typing import NamedTuple

from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.state.sidecars import linked_services, shares_namespaces
from manager.state.view import View
from shoal.model.defaults import is_global
from shoal.model.objects import Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import volume_mounts, volumes_of_slot
from shoal.model.volumes.locations import VolumeClaim


class VolumeGroup(NamedTuple):
    """Replicated volumes that stay together, and the services that run on their primary."""

    volumes: tuple[ReplicatedVolume, ...]
    specs: tuple[ServiceSpec, ...]


class _Use(NamedTuple):
    """Volumes that one task mounts."""

    names: frozenset[str]
    specs: tuple[ServiceSpec, ...]


def all_groups(view: View) -> list[VolumeGroup]:
    """Return the groups of all replicated volumes."""
    uses, groups = _uses(view), []
    left = dict.fromkeys(volume.name for volume in view.all_keyed(ReplicatedVolume))
    while left:
        groups.append(_group(view, uses, (next(iter(left)),)))
        for volume in groups[-1].volumes:
            left.pop(volume.name, None)
    return groups


def group_of(view: View, names: Iterable[str]) -> VolumeGroup:
    """Return the group to which these volumes belong, or would if they were replicated."""
    return _group(view, _uses(view), names)


def services_using(view: View, name: str) -> list[ServiceSpec]:
    """Return the services that mount a volume."""
    return [
        service.spec
        for service in view.services()
        if any(name in names for names in _names_by_slot(view, service))
    ]


def _group(view: View, uses: list[_Use], names: Iterable[str]) -> VolumeGroup:
    members = list(names)
    specs: dict[str, ServiceSpec] = {}
    for name in members:  # grows during the loop
        for use in uses:
            if name in use.names:
                specs.update((spec.name, spec) for spec in use.specs)
                members += [v.name for v in replicated(view, use.names.difference(members))]
    return VolumeGroup(tuple(replicated(view, members)), tuple(specs.values()))


def _uses(view: View) -> list[_Use]:
    uses = []
    for service in view.services():
        if not volume_mounts(service.spec) or is_global(service.spec):
            continue
        is_linked = shares_namespaces(view, service.spec)
        specs = [s.spec for s in linked_services(view, service.spec)] if is_linked else []
        linked = {mount.source for spec in specs for mount in volume_mounts(spec)}
        uses += [
            _Use(names | linked, (service.spec, *specs))
            for names in _names_by_slot(view, service)
        ]
    return uses


def _names_by_slot(view: View, service: Service) -> list[frozenset[str]]:
    """Return the volumes of a service; for each slot, if their names have placeholders."""
    names = frozenset(mount.source for mount in volume_mounts(service.spec))
    if not any("{{" in name for name in names):
        return [names]
    slots = sorted({claim.slot for claim in view.all_keyed(VolumeClaim, service.spec.name)})
    return [names.union(volumes_of_slot(service, n, lambda _: True)) for n in slots or (1,)]
