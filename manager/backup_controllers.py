"""Builds the controllers of backups for `manager.controllers`. They import their code late."""

from typing import TYPE_CHECKING

from manager.backup.scheduled_backups import ScheduledBackups
from manager.controller_runner import Context, Reconcile
from manager.wiring import ManagerParts

if TYPE_CHECKING:
    from manager.backup.volumes.storages import Storages
    from manager.images.transfer import ImageTransfer


def _storages(m: ManagerParts) -> "Storages":
    from manager.backup.volumes.storages import Storages

    return Storages(m.memory, m.sealer, m.env.open_volume_backups)


def _node_images(m: ManagerParts) -> "ImageTransfer":
    from manager.images.transfer import ImageTransfer

    return ImageTransfer(m.image_hosts, m.env.agents)


def cluster_backups(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.images.saving import ImageBackups
    from manager.backup.images.verification import ImageVerifier

    images = ImageBackups(m.memory, c.commit, _storages(m), _node_images(m), m.clock)
    verify = ImageVerifier(m.memory, c.commit, _storages(m), m.clock).verify
    return ScheduledBackups(
        m.memory, c.commit, m.env.save_backup, m.clock, images, verify
    ).reconcile


def image_recovery(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.images.recovery import ImageRecovery

    return ImageRecovery(m.memory, c.commit, _storages(m), _node_images(m), m.clock).reconcile


def volume_backups(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.volumes.controller import VolumeBackups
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
        writer=m.operations.writer,
    )
    return VolumeBackups(tools, c.jobs).reconcile


def definition_backups(m: ManagerParts, c: Context) -> Reconcile:
    from manager.backup.apps.saving import DefinitionBackups

    storages, nodes = _storages(m), _node_images(m)
    return DefinitionBackups(m.operations, c.commit, storages, nodes, m.clock).reconcile
