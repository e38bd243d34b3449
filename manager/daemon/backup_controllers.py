"""Builds the controllers of backups for `controller_table`. They import their code late."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from manager.backup.cluster.scheduled_backups import ScheduledBackups
from manager.backup.take_over import paused_place
from manager.daemon.wiring import ManagerParts
from manager.orchestration.controller_runner import Context, Controller, Reconcile, Scope
from manager.state.view import View
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.backup_or_restore import DataWork
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.restore_tests import RestoreTestRecord
from shoal.model.backups.volume_backups import AppRestore, VolumeBackupRecord, VolumeSchedule
from shoal.model.cluster_backups import BackupSchedule
from shoal.model.objects import Cluster, Node, Service
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim

if TYPE_CHECKING:
    from manager.backup.images.tools import ImageTools
    from manager.backup.volumes.storages import Storages


def _storages(m: ManagerParts) -> Storages:
    from manager.backup.volumes.storages import Storages

    return Storages(m.memory, m.sealer, m.env.backups.open_volumes)


def _image_tools(m: ManagerParts, c: Context) -> ImageTools:
    from manager.backup.images.tools import ImageTools
    from manager.images.transfer import ImageTransfer

    nodes = ImageTransfer(m.image_hosts, m.env.agents)
    return ImageTools(m.memory, c.commit, _storages(m), nodes, m.clock, m.copies)


def cluster_backups(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.images.saving import ImageBackups

    images = ImageBackups(_image_tools(m, c))
    backups = m.env.backups
    return ScheduledBackups(
        m.memory, c.commit, backups.save, m.clock, images, backups.mark
    ).reconcile


def image_restore(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.images.restore import ImageRestore

    return ImageRestore(_image_tools(m, c)).reconcile


def volume_backups(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.volume_controller import VolumeBackups
    from manager.backup.volumes.job_tools import JobTools
    from manager.backup.volumes.node_jobs import NodeJobs
    from manager.backup.volumes.node_volumes import NodeVolumes

    tools = JobTools(
        memory=m.memory,
        commit=c.commit,
        clock=m.clock,
        storages=_storages(m),
        node_jobs=NodeJobs(m.memory, m.env.agents, m.sealer),
        node_volumes=NodeVolumes(m.env.agents),
        checks=m.checks,
        operations=m.operations,
        ask_agent=m.env.ask_agent,
        copies=m.copies,
    )
    return VolumeBackups(tools, c.jobs).reconcile


def definition_backups(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.definitions.saving import DefinitionBackups

    return DefinitionBackups(_image_tools(m, c), m.sealer).reconcile


def _has_backup_schedule(view: View) -> bool:
    return bool(view.all_keyed(BackupSchedule))


def _has_volume_backups(view: View) -> bool:
    return bool(
        view.all_keyed(VolumeSchedule)
        or view.all_keyed(VolumeBackupRecord)
        or view.all_keyed(AppRestore)
        or view.all_keyed(DataWork)
    )


OF_BACKUPS: Sequence[Controller[ManagerParts]] = (
    Controller(
        "backups",
        Scope.LEADER,
        cluster_backups,
        woken_by=(BackupSchedule, Cluster),
        needed_if=_has_backup_schedule,
        pauses=paused_place,
        imports=("manager.backup.images.saving", "manager.images.transfer"),
        can_wait=True,
    ),
    Controller(
        "image recovery",
        Scope.LEADER,
        image_restore,
        woken_by=(BackupSchedule, ImageBackup, Node, Service),
        batch_seconds=0.5,
        needed_if=lambda view: bool(view.all_keyed(ImageBackup)),
        imports=("manager.backup.images.restore", "manager.images.transfer"),
        can_wait=True,
    ),
    Controller(
        "volume backups",
        Scope.LEADER,
        volume_backups,
        woken_by=(
            *(BackupSchedule, VolumeSchedule, VolumeBackupRecord, AppRestore),
            *(VolumeClaim, AnonymousVolumes, VolumeHold, Service, Node),
            *(RestoreTestRecord, DataWork),
        ),
        batch_seconds=0.2,
        needed_if=_has_volume_backups,
        imports=("manager.backup.volume_controller",),
        can_wait=True,
    ),
    Controller(
        "definition backups",
        Scope.LEADER,
        definition_backups,
        woken_by=(BackupSchedule, VolumeSchedule, VolumeBackupRecord, DefinitionBackup),
        batch_seconds=0.2,
        needed_if=lambda view: bool(view.all_keyed(VolumeSchedule)),
        pauses=paused_place,
        imports=("manager.backup.definitions.saving", "manager.images.transfer"),
        can_wait=True,
    ),
)
