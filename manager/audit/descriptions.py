"""Describes a group of changes for the audit log. Pure.

Changed fields are listed without values, except these, which cannot be secret: images, replica
counts, roles, domains, a user's apps, availability, a silence's expiry, a source's URL,
branch and grants, and the mesh's public
keys, addresses and join port.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from manager.audit.bookkeeping import has_own_fields, is_own_field, is_own_record
from manager.store.keys import TABLES
from manager.store.tables import Tables
from shoal.model.access.records import (
    AccessSettings,
    AppImages,
    AppUser,
    DashboardDomain,
    DeployerImages,
    DeployerSidecar,
    EndedSession,
    FormerPrivileges,
    OidcEmailTrust,
    OidcProvider,
    PrivateRouteNames,
    SignInLink,
    User,
    WithheldFiles,
)
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.admin_only_settings import WithheldSettings
from shoal.model.apps.backup_or_restore import DataWork, VersionBackups
from shoal.model.apps.change_order import KeptNetworks, RolloutOrder
from shoal.model.apps.domains import AppDomains
from shoal.model.apps.files.bind_records import AppBinds
from shoal.model.apps.first_starts import FirstStarts, Migrations
from shoal.model.apps.image_checks import AppFurtherTags, AppImageChecks, DailyImageCheck
from shoal.model.apps.job_history import JobHistory
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.listening_ports import ListeningPorts
from shoal.model.apps.network_demand import NetworkDemand
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.port_addresses import PortAddresses
from shoal.model.apps.records import (
    AppEdits,
    AppOrigin,
    ExternalVolumes,
    FileImageEdits,
    VersionNote,
)
from shoal.model.apps.settings import AppSettings, SettingsHold, VersionSources
from shoal.model.apps.spec_differences import differing_fields
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.updates import RemovedImages, RolledBackImages, ScheduledUpdates
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.backups.app_definitions import (
    AppArrival,
    ArrivingServers,
    DefinitionBackup,
    RestoredService,
)
from shoal.model.backups.former_retentions import FormerRetentions
from shoal.model.backups.image_backups import ImageBackup, ImageRestoreFailure
from shoal.model.backups.image_verification import ImageVerification
from shoal.model.backups.known_directories import KnownDirectories
from shoal.model.backups.passphrases import FormerSchedule, OldPassphrases
from shoal.model.backups.recreation import Recreation, RecreationProgress
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.restore_tests import RestoreTestRecord
from shoal.model.backups.take_over import PendingTakeOver, TakenOver
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.verification import RepositorySizes, VerificationLimit
from shoal.model.backups.volume_backups import AppRestore, VolumeBackupRecord, VolumeSchedule
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.cluster_backups import BackupSchedule, LastBackup
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.git.grants import GitGrants
from shoal.model.git.sources import GitBranch, GitLog, GitRiskIDs, GitSource
from shoal.model.ingress.certificates import Certificate, IngressCA
from shoal.model.ingress.dns_records import DnsZone, DnsZoneState
from shoal.model.ingress.floating_ip import FloatingIP
from shoal.model.ingress.front_proxies import FrontProxies
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.ingress.settings import IngressSettings
from shoal.model.mesh import MeshMember, MeshSettings
from shoal.model.nodes.cluster_format import ClusterFormat
from shoal.model.nodes.leader_losses import LeaderLosses
from shoal.model.nodes.reboots import RebootSchedule, RollingReboot
from shoal.model.objects import (
    Cluster,
    Config,
    KeyedObject,
    Network,
    Node,
    Secret,
    Service,
    ServiceVersion,
    StoredObject,
    Task,
)
from shoal.model.problems.alerts import AlertSettings, AlertSilence
from shoal.model.replication.requests import VolumeRequest
from shoal.model.requested_backups import RequestedBackups
from shoal.model.rollouts import (
    AppRollout,
    RolloutCheck,
    RolloutTimers,
    RunningCommands,
    VersionFailure,
)
from shoal.model.services.dockerenv import AppDockerenv, ServiceDockerenv
from shoal.model.services.network_names import NetworkNames
from shoal.model.services.never_pulled import NeverPulledServices
from shoal.model.services.rebalancing import RebalancedServices
from shoal.model.services.update_marks import mark_of
from shoal.model.states import UpdateMark, UpdateState
from shoal.model.volumes.locations import SharingConsent
from shoal.model.volumes.written_volumes import AppImageVolumes

_FIELD_WORDS = {
    "sealed": "credentials",
    "cron": "schedule",
    "keep": "number of backups to keep",
    "daily bytes": "limit of checks",
    "is restored": "pause after a restore",
    "restored at": "pause of deletions",
    "no volumes": "backups of volumes",
    "is ending": "removal",
    "expires": "expiry",
    "certificate expires": "certificate expiry",
}
_DEPLOY_ENDS = {VersionState.DEPLOYED: "finish", VersionState.FAILED: "fail"}
_CANARY_ACTIONS = {
    CanaryPhase.STARTING: "start",
    CanaryPhase.PROMOTING: "promote",
    CanaryPhase.ROLLED_BACK: "rollback",
    CanaryPhase.ABORTED: "abort",
    CanaryPhase.SKIPPED: "skip",
}


class Description(NamedTuple):
    """The part of an `Entry` that says what was done."""

    kind: str
    action: str
    name: str
    detail: str = ""


_NOT_LOGGED = (
    *(AppPlacement, PortAddresses, DataWork, VersionBackups),
    *(DeployerImages, OneOff, ServiceStop, ServiceScale, ServiceUptime),
    *(AppImageChecks, AppFurtherTags, AppDockerenv, ServiceDockerenv, NeverPulledServices),
    *(AppBinds, AddressPlan, AppEdits, FileImageEdits, AppOrigin),
    *(RebalancedServices, AppImageVolumes, AppRollout, AppLedger, RolloutCheck),
    *(ExternalVolumes, SettingsHold, AppSettings, VersionSources, WithheldSettings),
    *(VersionNote, SignInLink, NetworkDemand, DeployerSidecar, RestoredService),
    *(FormerPrivileges, WithheldFiles, SharingConsent),
    *(AppImages, PrivateRouteNames, AppArrival, ArrivingServers, DefinitionBackup),
    *(ImageBackup, ImageRestoreFailure, TakenOver, FormerSchedule, LeaderLosses),
    *(KnownDirectories, RepositorySizes, FormerRetentions),
    *(RequestedBackups, ImageVerification, Recreation, DnsZoneState, RestoreCheck),
    *(ScheduledUpdates, RolledBackImages, RemovedImages),
    *(RolloutOrder, KeptNetworks, RunningCommands, NetworkNames),
    *(GitBranch, GitLog, GitRiskIDs),
    *(ListeningPorts, JobHistory, VersionFailure),
    *(SpecJournal, RecreationProgress, RolloutTimers, FirstStarts, Migrations, AppRoutes),
)
"""Not in the audit log. The handlers of `AppSettings` log the names that change."""


_SINGLE = (
    *(BackupSchedule, VolumeSchedule, VerificationLimit, OldPassphrases, PendingTakeOver),
    *(AccessSettings, OidcProvider, OidcEmailTrust, AlertSettings, DailyImageCheck),
    *(IngressSettings, IngressCA, FloatingIP, FrontProxies, MeshSettings, ClusterFormat),
)
"""A cluster has at most one of each, so its key is no name."""


def describe(view: Tables, group: Group) -> Iterator[Description]:
    """Describe each user-visible change; `view` is the state before.

    A request that changes only Shoal's bookkeeping, such as a retry, still gets one entry.
    """
    logged = [
        change
        for change in group.changes
        if not isinstance(change.object, _NOT_LOGGED) and not _only_hastens(view, change.object)
    ]
    of_user = (change for change in logged if not _is_bookkeeping(view, change))
    yield from (descriptions := list(_of_changes(view, of_user, group)))
    own = (change.object for change in logged if _is_bookkeeping(view, change))
    if descriptions or not isinstance(record := next(own, None), KeyedObject):
        return
    if any(isinstance(change.object, RequestedBackups) for change in group.changes):
        yield Description("backup", "request", "")
    else:
        kind, name = _subject(record)
        yield Description(kind, "update", name, group.reason)


def _is_bookkeeping(view: Tables, change: Change) -> bool:
    after = change.object
    if isinstance(change, Update) and has_own_fields(after) and (before := view.find(after.id)):
        return not _differences(before, after)
    return is_own_record(after)


def _of_changes(view: Tables, changes: Iterable[Change], group: Group) -> Iterator[Description]:
    for change in changes:
        match after := change.object:
            case Task() | ServiceVersion():
                continue
            case LastBackup() | VolumeBackupRecord() | AppRestore() | RestoreTestRecord():
                yield _of_backup(after)
            case VolumeHold() | VolumeRequest() | UnfinishedRestore():
                yield from _of_volume(change, after, group)
            case RollingReboot() | RebootSchedule():
                yield _of_reboot(change, after)
            case EndedSession():
                yield from _of_session(change)
            case Canary():
                yield from _of_canary(view, change, after)
            case AppVersion():
                yield from _of_app(change, view.find(after.id), after, group)
            case _:
                action, detail = _action(change, view.find(after.id), group.reason)
                kind, name = _subject(after)
                yield Description(kind, action, name, detail)


def _only_hastens(view: Tables, after: StoredObject) -> bool:
    """Whether a deploy only hastens the service's update, which it has logged at its start."""
    if not isinstance(after, Service) or not (status := after.update_status):
        return False
    before = view.service(after.id)
    is_surge = mark_of(status) is UpdateMark.SURGE
    if before is None or before.update_status == status or not is_surge:
        return False
    return after == replace(before, update_status=status, updated_at=after.updated_at)


def _subject(
    stored: Cluster | Node | Service | Network | Secret | Config | KeyedObject,
) -> tuple[str, str]:
    match stored:
        case Cluster():
            return "swarm", ""
        case Node():
            return "node", stored.name
        case Service():
            return "service", stored.spec.name
        case Certificate():
            return stored.table, ", ".join(stored.names)
        case DashboardDomain():
            return stored.table, stored.domain
        case MeshMember():
            return stored.table, stored.name
        case AppUser():
            return "token" if stored.is_token else "user", stored.name
        case KeyedObject():
            name = stored.id.partition("/")[2]
            return stored.table, "" if isinstance(stored, _SINGLE) else name
        case _:
            return TABLES[type(stored)], stored.name


def _action(change: Change, before: StoredObject | None, reason: str) -> tuple[str, str]:
    after = change.object
    if isinstance(change, Delete) or (isinstance(after, Network) and after.pending_delete):
        return "remove", ""
    if isinstance(change, Create) or before is None:
        return "create", ", ".join(f"{k} {v}" for k, v in _public_values(after).items())
    if isinstance(after, Secret | Config) and after.replaced:
        return "replace", ""
    is_rollback = (
        isinstance(after, Service)
        and after.update_status is not None
        and after.update_status.state is UpdateState.ROLLBACK_STARTED
    )
    return "rollback" if is_rollback else "update", _differences(before, after) or reason


def _differences(before: StoredObject, after: StoredObject) -> str:
    fields: list[str] = []
    if hasattr(before, "spec") and hasattr(after, "spec"):
        fields += differing_fields(before.spec, after.spec)
    if not isinstance(after, Service | Node):
        fields += [f for f in differing_fields(before, after) if not is_own_field(after, f)]
    old, new = _public_values(before), _public_values(after)
    words = {k: f"{k} {old[k]} -> {v}" for k, v in new.items() if old.get(k, v) != v}
    words["is paused"] = words.get("changes", "pause")
    words["given for"] = "source" if "grants" in fields else words.get("grants", "source")
    words |= _FIELD_WORDS
    words["is join port open"] = words.get("join port", "")
    return ", ".join(words.get(field, field.removeprefix("sealed ")) for field in fields)


def _public_values(stored: StoredObject) -> dict[str, str]:
    if isinstance(stored, GitSource):
        return {"url": stored.url, "branch": stored.branch or "default"}
    if isinstance(stored, GitGrants):
        held = stored.grants if stored.given_for else ()
        return {"grants": " ".join(f"{g.kind}={g.argument}" for g in held) or "none"}
    if not isinstance(stored, DnsZone):
        return _plain_values(stored)
    names = " ".join(name.name for name in stored.names if not name.is_removed)
    changes = "paused" if stored.is_paused else "on"
    return {"provider": stored.provider, "names": names or "none", "changes": changes}


def _plain_values(stored: StoredObject) -> dict[str, str]:
    if isinstance(stored, Node):
        return {"role": stored.spec.role, "availability": stored.spec.availability}
    if isinstance(stored, AppDomains):
        return {"domains": " ".join(domain.name for domain in stored.domains)}
    if isinstance(stored, MeshMember):
        return {"address": stored.address, "public key": stored.public_key}
    if isinstance(stored, MeshSettings):
        return {"join port": "open" if stored.is_join_port_open else "closed"}
    if isinstance(stored, User):
        return {"role": stored.role} | (
            {"apps": ",".join(stored.apps)} if isinstance(stored, AppUser) else {}
        )
    if isinstance(stored, AlertSilence):
        return {"until": f"{stored.until:%Y-%m-%dT%H:%M:%SZ}"}
    values = {}
    if isinstance(stored, Service):
        if (container := stored.spec.task_template.container_spec) is not None:
            name, separator, digest = container.image.partition("sha256:")
            values["image"] = name + separator + digest[:12]
        if mode_of(stored.spec) is Mode.REPLICATED:
            values["replicas"] = str(replicas_of(stored.spec))
    return values


def _of_volume(
    change: Change, record: VolumeHold | VolumeRequest | UnfinishedRestore, group: Group
) -> Iterator[Description]:
    reason = group.reason
    if isinstance(record, UnfinishedRestore):
        if len(group.changes) == 1:  # otherwise it only follows a restore, or the app
            yield Description("app", "cancel restore", record.app, reason)
    elif isinstance(record, VolumeRequest):
        action = f"cancel {record.action}" if isinstance(change, Delete) else str(record.action)
        yield Description("volume", action, record.name, reason)
    elif not isinstance(change, Update):  # renewals would flood the log
        action = "hold" if isinstance(change, Create) else "release"
        yield Description("volume", action, ", ".join(record.volumes), reason)


def _of_session(change: Change) -> Iterator[Description]:
    if isinstance(change, Create):
        yield Description("user", "logout", "")


def _of_reboot(change: Change, record: RollingReboot | RebootSchedule) -> Description:
    if isinstance(record, RollingReboot):
        action = "reboot" if record.is_running else "cancel reboot"
        return Description("node", action, ", ".join(node.name for node in record.nodes))
    if isinstance(change, Delete):
        return Description("node", "unschedule reboots", "")
    names = ", ".join(record.nodes.values())
    return Description("node", "schedule reboots", names, f"{record.selection}, {record.cron}")


def _of_canary(view: Tables, change: Change, canary: Canary) -> Iterator[Description]:
    """Describe a canary's start and its outcome, but not changes of its share."""
    before, service = view.find(canary.id), view.service(canary.service_id)
    if isinstance(change, Delete) or service is None or canary.phase not in _CANARY_ACTIONS:
        return
    was = (before.candidate, before.phase) if isinstance(before, Canary) else None
    if was != (canary.candidate, canary.phase):
        detail = f"version {canary.app_version}, {canary.mode}"
        # Only the judge's sentences: that of a failed task may quote its command.
        judged = canary.result if canary.result and canary.result.is_judged else None
        detail += f"; {judged.message}" if judged else ""
        yield Description("canary", _CANARY_ACTIONS[canary.phase], service.spec.name, detail)


def _of_backup(
    record: LastBackup | VolumeBackupRecord | AppRestore | RestoreTestRecord,
) -> Description:
    if isinstance(record, LastBackup):
        return Description("backup", "create", "")
    if isinstance(record, RestoreTestRecord):
        return Description(
            "app", "test-restore", record.app, f"volume {record.id.split('/')[2]}"
        )
    if isinstance(record, VolumeBackupRecord):
        return Description("app", "backup", record.app, f"volume {record.id.split('/')[2]}")
    if record.has_ended:
        return Description("app", "cancel restore", record.app)
    volumes = (
        f"{v.name} from snapshot {v.snapshot[:8]} of {v.repository}" for v in record.volumes
    )
    return Description("app", "restore", record.app, ", ".join(volumes))


def _of_app(
    change: Change, before: StoredObject | None, version: AppVersion, group: Group
) -> Iterator[Description]:
    """Yield an audit description if this version change starts or ends a deploy."""
    is_same = isinstance(before, AppVersion) and before.state is version.state
    if isinstance(change, Delete) or is_same:
        return
    number = f"version {version.number}"
    if version.state is VersionState.UNFINISHED:
        action = "rollback" if version.restores else "deploy"
        yield Description("app", action, version.app, "; ".join((number, *version.changes)))
    elif not isinstance(change, Create) and version.state in _DEPLOY_ENDS:
        written = (other.object for other in group.changes)
        is_aborted = any(isinstance(o, VersionFailure) and o.is_aborted for o in written)
        action = "abort" if is_aborted else _DEPLOY_ENDS[version.state]
        yield Description("app", action, version.app, number)
