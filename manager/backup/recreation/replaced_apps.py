"""The writes around the deploy of a definition newer than the cluster's backup. Pure."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from manager.backup.definitions.definition import AppDefinition, DefinedVolume, digest_of
from manager.backup.recreation.node_copies import global_users
from manager.backup.recreation.old_nodes import former_name, is_old, old_id, old_name
from manager.backup.recreation.progress import noting, progress_in
from manager.backup.volumes.catalog import Saved
from manager.orchestration.scheduler.volume_claims import shared_plugins
from manager.state.keyed_changes import delete, put
from manager.state.view import View, is_stopped
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.versions import AppVersion
from shoal.model.backups.recreation import NodeCopy, Recreation, RecreationProgress
from shoal.model.changes import Change, Delete, Update
from shoal.model.defaults import is_global
from shoal.model.ids import NodeID
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.volumes.local_volumes import is_named_by_node, local_volumes, volumes_of_slot
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim, claim_name

_Place = tuple[NodeID, str]
"""The ID and the name of an old node."""


def request_id(record: Recreation) -> str:
    return f"recovery-{record.mark}"


def is_same_release(one: AppDefinition, other: AppDefinition) -> bool:
    """Compare all but the volumes that were in use: a recreation detaches those."""
    return digest_of(replace(one, volumes=())) == digest_of(replace(other, volumes=()))


def is_deployed_by_user(view: View, record: Recreation, app: str) -> bool:
    rollout = view.keyed(AppRollout, app)
    if rollout is None or rollout.created_at <= record.created_at:
        return False
    return dict(rollout.requests).get(request_id(record)) != rollout.app_version


def is_in_use(view: View, record: Recreation, app: str) -> bool:
    """Whether the app has run, got data or been deployed by a user in the new cluster."""
    services, is_deployed = view.services_of_app(app), is_deployed_by_user(view, record, app)
    has_run = any(
        task.node_id is not None and view.node(task.node_id) is not None
        for service in services
        for task in view.tasks_of_service(service.id)
    )
    claims = (claim for s in services for claim in view.all_keyed(VolumeClaim, s.spec.name))
    return is_deployed or has_run or not all(is_old(claim.node_id) for claim in claims)


def keeping(view: View, app: str) -> Iterator[Change]:
    return noting(view, _settled(view, app))


def _settled(view: View, app: str) -> RecreationProgress:
    progress = progress_in(view)
    replacing = {other: names for other, names in progress.replacing.items() if other != app}
    return replace(progress, replacing=replacing, replaced=(*progress.replaced, app))


def removing(view: View, record: Recreation, app: str) -> Iterator[Change]:
    """Remove the services and the settings. The history stays, and so do the volume claims."""
    services = view.services_of_app(app)
    by_us = {*record.held, *record.without_data}
    stopped = (s.spec.name for s in services if is_stopped(view, s) and s.id not in by_us)
    progress = progress_in(view)
    yield from noting(
        view, replace(progress, replacing={app: tuple(stopped), **progress.replacing})
    )
    for service in services:
        yield Delete(service)
        yield from delete(view, AnonymousVolumes, service.id)
    yield from delete(view, AppRollout, app)
    yield from delete(view, AppSettings, app)


def awaiting_data(
    view: View, record: Recreation, definition: AppDefinition, saved: Sequence[Saved]
) -> Iterator[Change]:
    """Make the definition's stopped services wait like those of the cluster's backup."""
    app, services = definition.app, view.services_of_app(definition.app)
    needed = [volume for volume in definition.volumes if not volume.is_excluded]
    places = _places(view, needed, saved)
    claims: dict[str, VolumeClaim] = {}
    for service in services:
        own = {v: place for v, place in places.items() if service.spec.name in v.services}
        claims |= {claim.id: claim for claim in _claims(view, record, service, own)}
        if names := {v.path: _anonymous_name(record, v) for v in own if v.is_anonymous}:
            node, hostname = next(place for v, place in own.items() if v.is_anonymous)
            key = AnonymousVolumes.id_for(service.id)
            yield put(
                view, AnonymousVolumes(id=key, node_id=node, hostname=hostname, names=names)
            )
    yield from (put(view, claim) for claim in claims.values())
    versions = view.all_keyed(AppVersion, app)
    for name in sorted({name for version in versions for name in version.services}):
        former = view.all_keyed(VolumeClaim, name)
        yield from (Delete(c) for c in former if is_old(c.node_id) and c.id not in claims)
    ours = [s for s in services if s.spec.name not in progress_in(view).replacing.get(app, ())]
    for service in ours:
        if (stop := view.keyed(ServiceStop, service.id)) is not None:
            yield Update(replace(stop, updated_at=record.created_at))
    per_node = [s.id for s in ours if _lacks_data_for_good(view, s, needed)]
    claimed = {(claim.volume, former_name(claim.hostname)) for claim in claims.values()}
    copies = (
        NodeCopy(app=app, volume=volume.name, hostname=volume.copy[1:])
        for volume in needed
        if volume.copy.startswith("@") and global_users(view, volume.name)
        if (volume.name, volume.copy[1:]) not in claimed
    )
    others = (copy for copy in progress_in(view).copies if copy.app != app)
    yield from noting(view, replace(_settled(view, app), copies=(*others, *copies)))
    excluded = (volume.name for volume in definition.volumes if volume.is_excluded)
    yield Update(
        replace(
            record,
            held={
                **record.held,
                **{s.id: s.spec_version for s in ours if s.id not in per_node},
            },
            without_data=(*record.without_data, *per_node),
            replicated=tuple(
                sorted({*record.replicated, *(v.name for v in needed if v.is_replicated)})
            ),
            excluded=tuple(sorted({*record.excluded, *excluded})),
        )
    )


def _lacks_data_for_good(view: View, service: Service, needed: Sequence[DefinedVolume]) -> bool:
    """Whether it has a volume for each node under a name that a new node would not have."""
    return any(
        volume.copy.startswith("@") and not global_users(view, volume.name)
        for volume in needed
        if service.spec.name in volume.services
    )


def _places(
    view: View, volumes: Sequence[DefinedVolume], saved: Sequence[Saved]
) -> dict[DefinedVolume, _Place]:
    """Find the old node of each volume. One that joined after the backup has no known ID."""
    known = {c.hostname: c.node_id for c in view.all_keyed(VolumeClaim) if is_old(c.node_id)}
    nodes = {(entry.repository, entry.copy): entry.node for entry in saved}
    places = {}
    for volume in volumes:
        node = NodeID(nodes.get((volume.name, volume.copy), "node"))
        name = old_name(NodeID(""), node)
        places[volume] = known.get(name, old_id(node)), name
    return places


def _claims(
    view: View, record: Recreation, service: Service, places: Mapping[DefinedVolume, _Place]
) -> Iterator[VolumeClaim]:
    """A slot without a copy of its own has shared the volume of another slot on its node."""
    spec, replicated = service.spec, service.spec.mode.replicated
    wanted = [(1, _anonymous_name(record, v), v) for v in places if v.is_anonymous]
    slots = {int(n) for v in places if (n := v.copy.partition(".")[0]).isdigit()}
    count = max((replicated.replicas or 0) if replicated is not None else 0, len(slots), 1)
    spare = (slot for slot in range(1, count + 1) if slot not in slots)
    slots |= {next(spare) for _ in range(count - len(slots))}
    for slot in sorted(slots) if local_volumes(spec) and not is_global(spec) else ():
        for name in volumes_of_slot(service, slot, shared_plugins(view)):
            copies = [v for v in places if v.name == name and not is_named_by_node(name)]
            own = (v for v in copies if v.copy.partition(".")[0] == str(slot))
            wanted += [(slot, name, next(own, copies[0]))] if copies else []
    for slot, name, volume in wanted:
        yield VolumeClaim(
            id=VolumeClaim.id_for(claim_name(spec.name, slot, name)),
            updated_at=record.created_at,
            service=spec.name,
            slot=slot,
            volume=name,
            node_id=places[volume][0],
            hostname=places[volume][1],
            task_created_at=record.created_at,
        )


def _anonymous_name(record: Recreation, volume: DefinedVolume) -> str:
    return hashlib.sha256(f"{record.mark}/{volume.name}".encode()).hexdigest()
