"""Gives the volumes of global services, one for each old node, to the new nodes. Pure.

No claim keeps such a service waiting, so it stays stopped until its volumes are restored.
"""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from manager.backup.recreation.progress import progress_in
from manager.backup.volumes.catalog import Saved, newest_of_each, up_to
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.restore_targets import placed
from manager.backup.volumes.status import schedule_of
from manager.backup.volumes.volume_users import services_using
from manager.orchestration.scheduler.volume_advice import why_ruled_out
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View, is_stopped
from shoal.model.backups.recreation import NodeCopy, Recreation, RecreationProgress
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume
from shoal.model.defaults import is_global
from shoal.model.objects import Node, Service
from shoal.model.volumes.local_volumes import local_volumes
from shoal.model.volumes.locations import VolumeClaim


def global_users(view: View, volume: str) -> list[Service]:
    """Return the global services that mount a volume by a name without placeholders."""
    users = services_using(view, volume)
    return [s for s in users if is_global(s.spec) and volume in local_volumes(s.spec)]


def copies_of(view: View) -> list[NodeCopy]:
    """Return the recorded copies, with the progress of the apps' last restores."""
    done = {
        volume.snapshot: volume.node_id
        for restore in view.all_keyed(AppRestore)
        for volume in restore.volumes
        if volume.is_done
    }
    return [
        replace(copy, restored_on=copy.restored_on or done.get(copy.snapshot, ""))
        for copy in progress_in(view).copies
    ]


def with_snapshots(
    view: View, record: Recreation, app: str, saved: Sequence[Saved]
) -> RecreationProgress:
    """Choose the snapshots of an app's copies, also for nodes that joined after the backup.

    A copy without one begins empty, unless the schedule should have saved its volume.
    """
    usable = up_to(saved, record.at)
    found = {(s.repository, s.copy[1:]): s for s in newest_of_each(usable) if s.copy[:1] == "@"}
    copies = copies_of(view)
    known = {(copy.volume, copy.hostname) for copy in copies}
    copies += (
        NodeCopy(app=app, volume=volume, hostname=hostname)
        for (volume, hostname), entry in found.items()
        if (volume, hostname) not in known and entry.taken_at > record.backup_taken_at
        if entry.taken_at < record.created_at and any(volume == name for name, _ in known)
        if not _claims(view, volume)
    )
    schedule = schedule_of(view)
    is_covered = schedule is not None and schedule.covers(app)
    kept, unsaved = list[NodeCopy](), set(progress_in(view).unsaved)
    for copy in copies:
        if copy.app != app or copy.restored_on:
            kept.append(copy)
        elif (entry := found.get((copy.volume, copy.hostname))) is not None:
            kept.append(replace(copy, snapshot=entry.snapshot))
        elif is_covered and all(volume != copy.volume for volume, _ in found):
            kept.append(replace(copy, snapshot=""))
        else:
            unsaved.add(copy.description)
    return replace(progress_in(view), copies=tuple(kept), unsaved=tuple(sorted(unsaved)))


def _claims(view: View, volume: str) -> list[VolumeClaim]:
    return [claim for claim in view.all_keyed(VolumeClaim) if claim.volume == volume]


def awaited_copies(view: View, copies: Sequence[NodeCopy]) -> dict[NodeCopy, Node | None]:
    """Return the missing copies of stopped services, each with its node if one is left.

    A node with the old one's name comes first.
    """
    awaited = dict[NodeCopy, Node | None]()
    for volume in sorted({copy.volume for copy in copies}):
        users = global_users(view, volume)
        if not users or not all(is_stopped(view, service) for service in users):
            continue
        taken = {copy.restored_on for copy in copies if copy.volume == volume}
        taken |= {claim.node_id for claim in _claims(view, volume)}
        free = {
            node.name: node
            for node in view.nodes()
            if node.id not in taken and node.is_connected and accepts_new_tasks(node)
            if not all(why_ruled_out(service.spec, node) for service in users)
        }
        missing = [copy for copy in copies if copy.volume == volume and not copy.restored_on]
        for copy in sorted(
            missing, key=lambda copy: (copy.hostname not in free, copy.hostname)
        ):
            name = copy.hostname if copy.hostname in free else min(free, default="")
            awaited[copy] = free.pop(name, None)
    return awaited


def lacking_volumes(view: View) -> dict[str, str]:
    """Return the app of each volume whose services must not start yet."""
    restored = {copy.volume for copy in copies_of(view) if copy.restored_on}
    return {
        copy.volume: copy.app
        for copy, node in awaited_copies(view, copies_of(view)).items()
        if node is not None or not (copy.volume in restored or _claims(view, copy.volume))
    }


def left_over(view: View) -> Iterator[NodeCopy]:
    """Yield the copies that are in the backups, and that their services run without."""
    lacking = lacking_volumes(view)
    for copy in copies_of(view):
        if copy.snapshot and not copy.restored_on and copy.volume not in lacking:
            yield copy


def plan_copies(
    view: View,
    record: Recreation,
    app: str,
    saved: Iterable[Saved],
    others: Sequence[RestoredVolume],
) -> tuple[list[RestoredVolume], list[str]]:
    """Return the copies to restore beside the app's `others`, and why any are left out."""
    snapshots = {entry.snapshot: entry for entry in saved}
    given = (
        NodeCopy(app=app, volume=other.volume, hostname="", restored_on=other.node_id)
        for other in others
    )
    pairs, left_out = list[tuple[Saved, AppVolume]](), list[str]()
    for copy, node in awaited_copies(view, [*copies_of(view), *given]).items():
        if copy.app != app or node is None:
            continue
        if (entry := snapshots.get(copy.snapshot)) is None:
            when = "" if record.at is None else " that is old enough: give a later --at"
            left_out.append(f"the place has no backup of volume {copy.description}{when}")
        elif copy.volume in report_of(view, node.id).local:
            left_out.append(
                f"volume {copy.description} is not restored, because {node.name} already has"
                " one with that name, which may be newer. To use the backup, delete that one"
            )
        else:
            target = AppVolume(
                app=app,
                name=copy.volume,
                copy=f"@{node.name}",
                volume=copy.volume,
                node_id=node.id,
                hostname=node.name,
            )
            pairs.append((entry, target))
    return list(placed(view, pairs, "")), left_out
