"""Plans the restore of a definition's volumes, before its services exist."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from manager.backup.definitions.definition import AppDefinition, DefinedVolume
from manager.backup.volume_restore.cautions import cautions
from manager.backup.volume_restore.restore_plan import Restoration, recreated_name
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.coverage import AppVolume, uncovered_data
from manager.backup.volumes.restore_targets import (
    NOWHERE,
    is_homeless,
    placed,
    unused_volume,
)
from manager.backup.volumes.selection import choose_names
from manager.backup.volumes.volume_users import services_using
from manager.state.keyed_changes import edit
from manager.state.view import View
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.api.volume_backups import RestoreState, app_command
from shoal.model.backups.app_definitions import RestoredPaths
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume
from shoal.model.changes import Create
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Service
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.volumes.copies_label import labelled_volumes
from shoal.model.volumes.locations import AnonymousVolumes


def needed_volumes(definition: AppDefinition, skipped: Sequence[str]) -> list[DefinedVolume]:
    """Return the volumes that no task may use without their data."""
    app, names = definition.app, [volume.name for volume in definition.volumes]
    left_out = choose_names(app, names, skipped, f"app {app} has") if skipped else set()
    return [v for v in definition.volumes if not v.is_excluded and v.name not in left_out]


def plan_volumes(
    view: Tables,
    definition: AppDefinition,
    needed: Sequence[DefinedVolume],
    saved: Sequence[Saved],
    node: str,
    ids: IdSource,
) -> Restoration:
    """Place the volumes where their services can run. Those of one node stay together."""
    app, snapshots = definition.app, {(s.repository, s.copy): s for s in saved}
    refusals = [
        f"volume {volume.name} {why}. To start without restoring it, add --skip-volume"
        f" {volume.name}"
        for volume in needed
        if (why := _obstacle(view, app, volume, needed, snapshots))
    ]
    if refusals:
        raise FailedPrecondition("\n".join(dict.fromkeys(refusals)))
    groups = defaultdict[str, list[tuple[Saved, AppVolume]]](list)
    anonymous = defaultdict[str, dict[str, str]](dict)
    for volume in needed:
        entry, name = snapshots[volume.name, volume.copy], volume.name
        if volume.is_anonymous:
            name = recreated_name(ids.new(), entry.snapshot)
            anonymous[volume.services[0]][volume.path] = name
        target = replace(unused_volume(view, app, name), name=volume.name, copy=volume.copy)
        groups[entry.node].append((entry, target))
    draft = _with_services(view, definition, anonymous)
    volumes: list[RestoredVolume] = []
    for pairs in groups.values():
        homes = (target.node_id for _, target in pairs if not is_homeless(view, target))
        volumes += placed(draft, pairs, next(homes, node), tuple(volumes))
    omissions = tuple(_omissions(draft, definition, needed))
    return Restoration(tuple(volumes), omissions, cautions(view, volumes, saved))


def _obstacle(
    view: View,
    app: str,
    volume: DefinedVolume,
    needed: Sequence[DefinedVolume],
    snapshots: Collection[tuple[str, str]],
) -> str:
    if (volume.name, volume.copy) not in snapshots:
        return "has no backup of that time"
    if users := services_using(view, volume.name):
        return f"is in use by service {users[0].spec.name}, whose data it would replace"
    if volume.copy.startswith("@") or sum(other.name == volume.name for other in needed) > 1:
        restore = app_command("restore", app, ("--volume", volume.name))
        return f"has a copy for each node, which only `{restore}` restores, after the deploy"
    return ""


def _with_services(
    view: Tables, definition: AppDefinition, anonymous: dict[str, dict[str, str]]
) -> Draft:
    draft = Draft(view)
    for name, service in definition.services.items():
        draft.apply([Create(Service(id=ServiceID(name), spec=service.spec))])
        if names := anonymous.get(name):
            draft.apply(
                edit(
                    draft,
                    AnonymousVolumes,
                    name,
                    None,
                    node_id=NOWHERE,
                    hostname="",
                    names=names,
                )
            )
    return draft


def _omissions(
    draft: View, definition: AppDefinition, needed: Sequence[DefinedVolume]
) -> Iterator[str]:
    others = {volume.name: volume for volume in definition.volumes if volume not in needed}
    for name, volume in others.items():
        target = unused_volume(draft, definition.app, name)
        outcome = f"keeps its data on {target.hostname}" if target.node_id else "starts empty"
        why = "is excluded from backups" if volume.is_excluded else "is not restored"
        yield f"volume {name} {why}, and {outcome}"
    labelled = {name for spec in definition.specs for name in labelled_volumes(spec)}
    for name in sorted({volume.name for volume in needed if volume.is_replicated} - labelled):
        if draft.keyed(ReplicatedVolume, name) is None:
            yield (
                f"volume {name} was replicated, and gets only one copy: run"
                f" `shoal volume replicate {name}` afterwards, as an admin"
            )
    for data in uncovered_data(draft, draft.services_of_app(definition.app)):
        yield f"{data.mount} of {data.service} is in no backup: bring its data yourself"


def restored_paths(
    view: View, app: str, needed: Sequence[DefinedVolume], snapshots: Collection[str]
) -> dict[str, RestoredPaths]:
    """Return the anonymous volumes by service; raise if a needed volume may start empty."""
    restore = view.keyed(AppRestore, app)
    is_ready = restore is not None and restore.state in (
        RestoreState.WAITING,
        RestoreState.DONE,
    )
    volumes = restore.volumes if restore is not None and is_ready else ()
    restored = {volume.name: volume for volume in volumes if volume.snapshot in snapshots}
    found: dict[str, RestoredPaths] = {}
    for wanted in needed:
        if (volume := restored.get(wanted.name)) is None:
            raise FailedPrecondition(
                f"volume {wanted.name} is not restored, so {app} was not deployed: run the"
                " restore again"
            )
        if wanted.is_anonymous:
            paths = found.get(service := wanted.services[0])
            names = {**(paths.names if paths else {}), wanted.path: volume.volume}
            found[service] = RestoredPaths(
                node_id=volume.node_id, hostname=volume.hostname, names=names
            )
    return found
