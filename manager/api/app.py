"""The routes of the manager's API. The agent of this host forwards its cluster requests here.

Serve them with `shoal.common.engine_http.server.EngineServer`, which adds API versions and
error responses, on a socket that only processes of this host can open.
"""

from functools import partial

from manager.api.access import AccessHandlers
from manager.api.alerts import AlertHandlers
from manager.api.apps.deploys import DeployHandlers
from manager.api.apps.history import HistoryHandlers
from manager.api.apps.listing import AppListHandlers
from manager.api.apps.probes import ProbeHandlers
from manager.api.apps.settings import SettingsHandlers
from manager.api.audit import AuditHandlers
from manager.api.backend import Backend
from manager.api.backups.cluster import BackupHandlers
from manager.api.engine.containers import ContainerHandlers
from manager.api.engine.events import EventHandlers
from manager.api.engine.logs import LogHandlers
from manager.api.engine.networks import NetworkHandlers
from manager.api.engine.nodes import NodeHandlers
from manager.api.engine.secrets_and_configs import PayloadHandlers
from manager.api.engine.services import ServiceHandlers
from manager.api.engine.swarm import SwarmHandlers
from manager.api.engine.tasks import TaskHandlers
from manager.api.ingress.certificates import CertificateHandlers
from manager.api.ingress.floating_ip import FloatingIPHandlers
from manager.api.ingress.status import IngressHandlers
from manager.api.live.state import StateHandlers
from manager.api.replicated_volumes import ReplicatedVolumeHandlers
from manager.api.upgrade import UpgradeHandlers
from manager.api.volume_moves import VolumeMoveHandlers
from manager.api.volume_transfers import VolumeTransferHandlers
from manager.apps.commands.version_recorder import VersionRecorder
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.engine_http.router import Router


def cluster_api(backend: Backend) -> Router:
    """Return all routes and start recording events for `/events`. Call once per manager."""
    router, versions = Router(), VersionRecorder(backend.operations, backend.clock)
    router.bind_all(
        LogHandlers(backend),
        ServiceHandlers(backend, versions),
        ProbeHandlers(backend),
        TaskHandlers(backend),
        AccessHandlers(backend),
        NodeHandlers(backend),
        SwarmHandlers(backend),
        UpgradeHandlers(backend),
        PayloadHandlers(backend),
        NetworkHandlers(backend, versions),
        AppListHandlers(backend),
        DeployHandlers(backend),
        HistoryHandlers(backend),
        SettingsHandlers(backend),
        AlertHandlers(backend),
        StateHandlers(backend),
        BackupHandlers(backend),
        VolumeTransferHandlers(backend),
        VolumeMoveHandlers(backend),
        ReplicatedVolumeHandlers(backend),
        CertificateHandlers(backend),
        IngressHandlers(backend),
        FloatingIPHandlers(backend),
        AuditHandlers(backend),
        EventHandlers(backend),
    )
    router.bind_lazily("backups", partial(load_volume_backups, backend))
    router.bind_lazily("dns", partial(load_dns, backend))
    router.bind_lazily("editor", partial(load_editor, backend))
    router.bind_lazily("git", partial(load_git, backend))
    router.bind_lazily("hosts", partial(load_hosts, backend))
    router.bind_lazily("lifecycle", partial(load_lifecycle, backend))
    router.bind_lazily("mesh", partial(load_mesh, backend))
    router.bind_lazily("observability", partial(load_observability, backend))
    router.bind_lazily("outdated", partial(load_outdated, backend))
    router.bind_lazily("recovery", partial(load_recovery, backend))
    router.bind_lazily("removal", partial(load_removal, backend))
    router.bind_lazily("reviews", partial(load_reviews, backend))
    router.bind_lazily("usage", partial(load_usage, backend))
    ContainerHandlers(backend).add_to(router)
    return router


async def load_dns(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of DNS records."""
    await import_in_thread("manager.api.ingress.dns")
    from manager.api.ingress.dns import DnsHandlers

    return (DnsHandlers(backend),)


async def load_editor(backend: Backend) -> tuple[object, ...]:
    """Import the handlers that edit services and apps."""
    await import_in_thread(
        "manager.api.apps.editor.service_changes",
        "manager.api.apps.editor.compose_files",
        "manager.api.apps.editor.domains",
        "manager.api.apps.editor.new_apps",
        "manager.api.apps.editor.settings_changes",
        "manager.api.apps.editor.verdicts",
    )
    from manager.api.apps.editor.compose_files import SourceHandlers
    from manager.api.apps.editor.domains import DomainHandlers
    from manager.api.apps.editor.new_apps import NewAppHandlers
    from manager.api.apps.editor.service_changes import ChangeHandlers
    from manager.api.apps.editor.settings_changes import SettingsChangeHandlers
    from manager.api.apps.editor.verdicts import VerdictHandlers

    return (
        ChangeHandlers(backend),
        SettingsChangeHandlers(backend),
        SourceHandlers(backend),
        VerdictHandlers(backend),
        DomainHandlers(backend),
        NewAppHandlers(backend),
    )


async def load_git(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of git sources."""
    await import_in_thread("manager.api.apps.git_sources", "manager.api.apps.git_grants")
    from manager.api.apps.git_grants import GrantHandlers
    from manager.api.apps.git_sources import GitHandlers

    return GitHandlers(backend), GrantHandlers(backend)


async def load_hosts(backend: Backend) -> tuple[object, ...]:
    """Import the handlers that list what nodes hold, and that drain, reboot and remove them."""
    await import_in_thread("manager.api.live.hosts", "manager.api.reboots")
    from manager.api.live.hosts import HostHandlers
    from manager.api.reboots import RebootHandlers

    return HostHandlers(backend), RebootHandlers(backend)


async def load_lifecycle(backend: Backend) -> tuple[object, ...]:
    """Import the handlers that stop, start and scale apps, and those of canaries."""
    await import_in_thread("manager.api.apps.lifecycle", "manager.api.apps.canaries")
    from manager.api.apps.canaries import CanaryHandlers
    from manager.api.apps.lifecycle import LifecycleHandlers

    return LifecycleHandlers(backend), CanaryHandlers(backend)


async def load_mesh(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of the mesh."""
    await import_in_thread("manager.api.mesh")
    from manager.api.mesh import MeshHandlers

    return (MeshHandlers(backend),)


async def load_observability(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of log search, charts and metrics."""
    await import_in_thread("manager.api.observability.routes")
    from manager.api.observability.routes import ObservabilityHandlers

    return (ObservabilityHandlers(backend),)


async def load_outdated(backend: Backend) -> tuple[object, ...]:
    """Import the handlers that find outdated images."""
    await import_in_thread("manager.api.apps.outdated")
    from manager.api.apps.outdated import OutdatedHandlers

    return (OutdatedHandlers(backend),)


async def load_recovery(backend: Backend) -> tuple[object, ...]:
    """Import the handlers that restore an app without its project."""
    await import_in_thread(
        "manager.api.apps.data_rollback", "manager.api.backups.definition_restore"
    )
    from manager.api.apps.data_rollback import DataRollbackHandlers
    from manager.api.backups.definition_restore import DefinitionRestoreHandlers

    return DefinitionRestoreHandlers(backend), DataRollbackHandlers(backend)


async def load_removal(backend: Backend) -> tuple[object, ...]:
    """Import the handlers that remove an app. They read Compose files."""
    await import_in_thread("manager.api.apps.removals")
    from manager.api.apps.removals import AppRemovalHandlers

    return (AppRemovalHandlers(backend),)


async def load_reviews(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of review apps."""
    await import_in_thread("manager.api.apps.review_apps")
    from manager.api.apps.review_apps import ReviewHandlers

    return (ReviewHandlers(backend),)


async def load_usage(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of `shoal top` and `shoal df`."""
    await import_in_thread("manager.api.usage.routes")
    from manager.api.usage.routes import UsageHandlers

    return (UsageHandlers(backend),)


async def load_volume_backups(backend: Backend) -> tuple[object, ...]:
    """Import the handlers of scheduled volume backups and of restores."""
    await import_in_thread(
        "manager.api.backups.copies",
        "manager.api.backups.files",
        "manager.api.backups.recreation",
        "manager.api.backups.volume_backups",
    )
    from manager.api.backups.copies import CopyHandlers
    from manager.api.backups.files import BackupFileHandlers
    from manager.api.backups.recreation import RecreationHandlers
    from manager.api.backups.volume_backups import VolumeBackupHandlers

    return (
        VolumeBackupHandlers(backend),
        RecreationHandlers(backend),
        BackupFileHandlers(backend),
        CopyHandlers(backend),
    )
