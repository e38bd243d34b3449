"""The kinds of `KeyedObject` that managers store, each with its owner and lifetime. Pure.

To add a kind, add a row to `KINDS`. A key is `<table>/<owner>`, unless a comment gives the part
after the table.
"""

from collections.abc import Iterable
from enum import Enum, auto

from msgspec import Struct

from manager.state.view import View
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
from shoal.model.apps.data_upgrades import DataUpgrades, StopSnapshots
from shoal.model.apps.domains import AppDomains
from shoal.model.apps.files.bind_records import AppBinds
from shoal.model.apps.files.compose_files import ComposeFiles, app_owner, service_owner
from shoal.model.apps.first_starts import FirstStarts, Migrations
from shoal.model.apps.image_checks import AppFurtherTags, AppImageChecks, DailyImageCheck
from shoal.model.apps.job_history import JobHistory
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.listening_ports import ListeningPorts
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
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
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.updates import RemovedImages, RolledBackImages, ScheduledUpdates
from shoal.model.apps.version_ledger import AppLedger
from shoal.model.apps.versions import AppVersion
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.backups.app_definitions import (
    AppArrival,
    ArrivingServers,
    DefinitionBackup,
    RestoredService,
)
from shoal.model.backups.backup_work import BackupWork
from shoal.model.backups.former_retentions import FormerRetentions
from shoal.model.backups.image_backups import ImageBackup, ImageRestoreFailure
from shoal.model.backups.image_verification import ImageVerification
from shoal.model.backups.known_directories import KnownDirectories
from shoal.model.backups.passphrases import FormerSchedule, OldPassphrases
from shoal.model.backups.recreation import Recreation, RecreationProgress
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.restore_tests import BackupDoubt, RestoreTestRecord
from shoal.model.backups.take_over import PendingTakeOver, TakenOver
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.verification import RepositorySizes, VerificationLimit
from shoal.model.backups.volume_backups import (
    AppRestore,
    DatabaseBackup,
    VolumeBackupRecord,
    VolumeSchedule,
)
from shoal.model.canary.records import Canary
from shoal.model.cluster_backups import BackupSchedule, ConstraintWaivers, LastBackup
from shoal.model.git.grants import GitGrants
from shoal.model.git.reviews import ReviewApp, ReviewServices, ReviewSettings
from shoal.model.git.sources import GitBranch, GitLog, GitRiskIDs, GitSource
from shoal.model.ingress.certificates import (
    AcmeAccount,
    Certificate,
    CertificateOrder,
    CertificateRenewal,
    IngressCA,
    RefusedEmail,
)
from shoal.model.ingress.dns_records import DnsAddresses, DnsZone, DnsZoneState
from shoal.model.ingress.floating_ip import FloatingIP
from shoal.model.ingress.front_proxies import FrontProxies
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.ingress.settings import ExposedPorts, IngressSettings
from shoal.model.mesh import MeshMember, MeshSettings, NodeMeshReport
from shoal.model.node_identity import NodeHolder
from shoal.model.nodes.cluster_format import ClusterFormat
from shoal.model.nodes.leader_losses import LeaderLosses
from shoal.model.nodes.plugins import ClusterPlugin
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.nodes.reboots import RebootSchedule, RollingReboot
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import KeyedObject
from shoal.model.problems.alerts import (
    Alert,
    AlertChannel,
    AlertSettings,
    AlertSilence,
    AlertTimers,
)
from shoal.model.problems.earlier_state import NodeAhead
from shoal.model.replication.history import ChosenCopy, NodeHistories
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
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
from shoal.model.services.rebalancing import RebalancedServices, TaskMoves
from shoal.model.services.reserved_nodes import ReservedNode
from shoal.model.shutdowns import NodeMachine, NodeShutdown
from shoal.model.sidecars import NamespaceOwners
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    HostMountVolume,
    NodeVolumeDetails,
    NodeVolumes,
    OutdatedCopy,
    SharingConsent,
    VolumeClaim,
)
from shoal.model.volumes.written_volumes import AppImageVolumes, NodeWrittenVolumes


class Owner(Enum):
    """What a record belongs to."""

    CLUSTER = auto()
    APP = auto()
    SERVICE = auto()
    TASK = auto()
    NETWORK = auto()
    NODE = auto()
    VOLUME = auto()


class Lifetime(Enum):
    """When a record is deleted."""

    OWNER = auto()
    """When a user removes its app, or its service, task, network or node no longer exists."""
    HISTORY = auto()
    """When a user removes its app, or the app has neither services nor versions left."""
    DATA = auto()
    """When a user removes its app with the volumes, or the app leaves no data behind."""
    BIND_VOLUMES = auto()
    """When a user removes its app, unless a volume of a project bind still exists."""
    CUSTOM = auto()
    """Only the code of its feature deletes it: it outlives its owner, or takes more along."""


class Kind(Struct, frozen=True):
    """A stored kind.

    Attributes:
        prefix: what its keys have between the table and the owner.
        is_numbered: an owner has several, keyed `<owner>/<number or ID>`.
        affects_plans: a change of the record makes a deploy plan of its app stale.
    """

    record: type[KeyedObject]
    owner: Owner
    lifetime: Lifetime
    prefix: str = ""
    is_numbered: bool = False
    affects_plans: bool = True


KINDS = (
    Kind(AppVersion, Owner.APP, Lifetime.HISTORY, is_numbered=True),
    Kind(VersionNote, Owner.APP, Lifetime.HISTORY, is_numbered=True),
    Kind(VersionSources, Owner.APP, Lifetime.HISTORY, is_numbered=True),
    Kind(AppLedger, Owner.APP, Lifetime.HISTORY),
    Kind(SpecJournal, Owner.APP, Lifetime.HISTORY, is_numbered=True, affects_plans=False),
    Kind(VersionFailure, Owner.APP, Lifetime.HISTORY, is_numbered=True, affects_plans=False),
    Kind(JobHistory, Owner.APP, Lifetime.HISTORY, is_numbered=True, affects_plans=False),
    Kind(AddressPlan, Owner.APP, Lifetime.HISTORY),
    Kind(PortAddresses, Owner.APP, Lifetime.HISTORY),
    Kind(AppEdits, Owner.APP, Lifetime.HISTORY),
    Kind(FileImageEdits, Owner.APP, Lifetime.HISTORY),
    Kind(AppOrigin, Owner.APP, Lifetime.HISTORY),
    Kind(ComposeFiles, Owner.APP, Lifetime.HISTORY, prefix=app_owner("")),
    Kind(RunningCommands, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(AppRollout, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(RolloutCheck, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(RolloutTimers, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(RolloutOrder, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(FirstStarts, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(Migrations, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(AppRoutes, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(ListeningPorts, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(DataWork, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(VersionBackups, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(AppArrival, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(ArrivingServers, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(DefinitionBackup, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(RebalancedServices, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(NeverPulledServices, Owner.APP, Lifetime.HISTORY),
    Kind(AppImageVolumes, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(AppImageChecks, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(AppFurtherTags, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(ScheduledUpdates, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(RolledBackImages, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(RemovedImages, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(AppDomains, Owner.APP, Lifetime.OWNER),
    Kind(AppSettings, Owner.APP, Lifetime.DATA),
    Kind(WithheldSettings, Owner.APP, Lifetime.DATA),
    Kind(SettingsHold, Owner.APP, Lifetime.DATA),
    Kind(DataUpgrades, Owner.APP, Lifetime.HISTORY),
    Kind(StopSnapshots, Owner.APP, Lifetime.HISTORY, affects_plans=False),
    Kind(AppBinds, Owner.APP, Lifetime.BIND_VOLUMES),
    Kind(WithheldFiles, Owner.APP, Lifetime.BIND_VOLUMES, affects_plans=False),
    Kind(AppPlacement, Owner.APP, Lifetime.CUSTOM),
    Kind(AppDockerenv, Owner.APP, Lifetime.CUSTOM),
    Kind(ExternalVolumes, Owner.APP, Lifetime.CUSTOM),
    Kind(AppImages, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(AppRestore, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(GitSource, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(GitBranch, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(GitGrants, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(GitLog, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(GitRiskIDs, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(ReviewSettings, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(ReviewServices, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(ReviewApp, Owner.APP, Lifetime.CUSTOM, affects_plans=False),
    Kind(RestoreCheck, Owner.APP, Lifetime.OWNER, affects_plans=False),
    Kind(UnfinishedRestore, Owner.APP, Lifetime.OWNER, affects_plans=False),
    Kind(ComposeFiles, Owner.SERVICE, Lifetime.OWNER, prefix=service_owner("")),
    Kind(ServiceStop, Owner.SERVICE, Lifetime.OWNER),
    Kind(ServiceScale, Owner.SERVICE, Lifetime.OWNER),
    Kind(ServiceUptime, Owner.SERVICE, Lifetime.OWNER),
    Kind(KeptNetworks, Owner.SERVICE, Lifetime.OWNER),
    Kind(ServiceDockerenv, Owner.SERVICE, Lifetime.OWNER),
    Kind(OneOff, Owner.SERVICE, Lifetime.CUSTOM),
    Kind(Canary, Owner.SERVICE, Lifetime.CUSTOM),
    Kind(PrivateRouteNames, Owner.SERVICE, Lifetime.OWNER),
    Kind(DeployerSidecar, Owner.SERVICE, Lifetime.OWNER),
    Kind(FormerPrivileges, Owner.SERVICE, Lifetime.OWNER),
    Kind(RestoredService, Owner.SERVICE, Lifetime.OWNER),
    Kind(AnonymousVolumes, Owner.SERVICE, Lifetime.CUSTOM),
    Kind(SharingConsent, Owner.SERVICE, Lifetime.OWNER),
    Kind(ExposedPorts, Owner.SERVICE, Lifetime.OWNER),
    Kind(TaskMoves, Owner.SERVICE, Lifetime.OWNER),
    Kind(NamespaceOwners, Owner.TASK, Lifetime.OWNER),
    Kind(ReservedNode, Owner.TASK, Lifetime.OWNER),
    Kind(UnhealthyMember, Owner.TASK, Lifetime.CUSTOM),  # <app>/<task>
    Kind(NetworkDemand, Owner.NETWORK, Lifetime.OWNER),
    Kind(NetworkNames, Owner.NETWORK, Lifetime.OWNER),
    Kind(NodeVolumes, Owner.NODE, Lifetime.OWNER),
    Kind(NodeHolder, Owner.NODE, Lifetime.OWNER),
    Kind(NodeAhead, Owner.NODE, Lifetime.OWNER),
    Kind(NodeVolumeDetails, Owner.NODE, Lifetime.OWNER),
    Kind(NodeWrittenVolumes, Owner.NODE, Lifetime.OWNER),
    Kind(NodeReplication, Owner.NODE, Lifetime.OWNER),
    Kind(NodeHistories, Owner.NODE, Lifetime.OWNER),
    Kind(NodeMeshReport, Owner.NODE, Lifetime.OWNER),
    Kind(NodeMachine, Owner.NODE, Lifetime.OWNER),
    Kind(NodeShutdown, Owner.NODE, Lifetime.OWNER),
    Kind(NodeRestart, Owner.NODE, Lifetime.OWNER),
    Kind(NodeAddresses, Owner.NODE, Lifetime.OWNER),
    Kind(ConstraintWaivers, Owner.NODE, Lifetime.OWNER),
    Kind(OutdatedCopy, Owner.NODE, Lifetime.CUSTOM),  # <node>/<volume>
    Kind(DiscardedCopy, Owner.NODE, Lifetime.CUSTOM),  # <node>/<uid>
    Kind(HostMountVolume, Owner.VOLUME, Lifetime.CUSTOM),
    Kind(ReplicatedVolume, Owner.VOLUME, Lifetime.CUSTOM),
    Kind(ChosenCopy, Owner.VOLUME, Lifetime.CUSTOM),
    Kind(VolumeRequest, Owner.VOLUME, Lifetime.CUSTOM),
    Kind(VolumeClaim, Owner.VOLUME, Lifetime.CUSTOM),  # <service name>/<slot>.<volume>
    Kind(VolumeBackupRecord, Owner.VOLUME, Lifetime.CUSTOM),  # <app>/<volume>/<copy>
    Kind(DatabaseBackup, Owner.VOLUME, Lifetime.CUSTOM),  # <app>
    Kind(BackupWork, Owner.VOLUME, Lifetime.CUSTOM),  # <app>/<volume>/<copy>
    Kind(BackupDoubt, Owner.VOLUME, Lifetime.CUSTOM),  # <app>/<volume>/<copy>
    Kind(RestoreTestRecord, Owner.VOLUME, Lifetime.CUSTOM),  # <app>/<volume>/<copy>
    Kind(ClusterFormat, Owner.CLUSTER, Lifetime.CUSTOM),  # format
    Kind(Alert, Owner.CLUSTER, Lifetime.CUSTOM),  # <id>
    Kind(AlertChannel, Owner.CLUSTER, Lifetime.CUSTOM),  # <name>
    Kind(LeaderLosses, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(AlertSettings, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(AlertSilence, Owner.CLUSTER, Lifetime.CUSTOM),  # <what it matches>
    Kind(AlertTimers, Owner.CLUSTER, Lifetime.CUSTOM),  # leader
    Kind(DailyImageCheck, Owner.CLUSTER, Lifetime.CUSTOM),  # daily
    Kind(AccessSettings, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(User, Owner.CLUSTER, Lifetime.CUSTOM),  # <name>
    Kind(DashboardDomain, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(SignInLink, Owner.CLUSTER, Lifetime.CUSTOM),  # <digest of its code>
    Kind(AppUser, Owner.CLUSTER, Lifetime.CUSTOM),  # <name>
    Kind(OidcProvider, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(OidcEmailTrust, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(EndedSession, Owner.CLUSTER, Lifetime.CUSTOM),  # <id>
    Kind(DeployerImages, Owner.CLUSTER, Lifetime.CUSTOM),  # <repository, percent-encoded>
    Kind(BackupSchedule, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(OldPassphrases, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(LastBackup, Owner.CLUSTER, Lifetime.CUSTOM),  # <scheduled or manual>
    Kind(PendingTakeOver, Owner.CLUSTER, Lifetime.CUSTOM),  # pending
    Kind(FormerSchedule, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(FormerRetentions, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(RequestedBackups, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(ImageVerification, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(KnownDirectories, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(RepositorySizes, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(VerificationLimit, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(TakenOver, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(Recreation, Owner.CLUSTER, Lifetime.CUSTOM),  # cluster
    Kind(RecreationProgress, Owner.CLUSTER, Lifetime.CUSTOM),  # cluster
    Kind(RollingReboot, Owner.CLUSTER, Lifetime.CUSTOM),  # queue
    Kind(RebootSchedule, Owner.CLUSTER, Lifetime.CUSTOM),  # schedule
    Kind(ImageBackup, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(ImageRestoreFailure, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(VolumeSchedule, Owner.CLUSTER, Lifetime.CUSTOM),  # scheduled
    Kind(VolumeHold, Owner.CLUSTER, Lifetime.CUSTOM),  # <id>
    Kind(IngressSettings, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(FrontProxies, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(Certificate, Owner.CLUSTER, Lifetime.CUSTOM),  # <source>/<digest of its names>
    Kind(CertificateOrder, Owner.CLUSTER, Lifetime.CUSTOM),  # <domain>
    Kind(CertificateRenewal, Owner.CLUSTER, Lifetime.CUSTOM),  # acme/<digest of its names>
    Kind(AcmeAccount, Owner.CLUSTER, Lifetime.CUSTOM),  # <digest of the directory's URL>
    Kind(RefusedEmail, Owner.CLUSTER, Lifetime.CUSTOM),  # <digest of the directory's URL>
    Kind(ClusterPlugin, Owner.CLUSTER, Lifetime.CUSTOM),  # <name>
    Kind(IngressCA, Owner.CLUSTER, Lifetime.CUSTOM),  # root
    Kind(FloatingIP, Owner.CLUSTER, Lifetime.CUSTOM),  # settings
    Kind(DnsZone, Owner.CLUSTER, Lifetime.CUSTOM),  # <zone>
    Kind(DnsZoneState, Owner.CLUSTER, Lifetime.CUSTOM),  # <zone>
    Kind(DnsAddresses, Owner.CLUSTER, Lifetime.CUSTOM),  # ingress
    Kind(MeshSettings, Owner.CLUSTER, Lifetime.CUSTOM),
    Kind(MeshMember, Owner.CLUSTER, Lifetime.CUSTOM),  # <mesh address>
)


def kinds_of(owner: Owner, *lifetimes: Lifetime) -> tuple[Kind, ...]:
    """Return an owner's kinds that have one of the lifetimes."""
    return tuple(kind for kind in KINDS if kind.owner is owner and kind.lifetime in lifetimes)


APP_HISTORY = kinds_of(Owner.APP, Lifetime.HISTORY)
OWNED = tuple(
    kind for kind in KINDS if kind.lifetime is Lifetime.OWNER and kind.owner is not Owner.APP
)
"""The kinds that are keyed by an object's ID, and deleted with that object."""
PLAN_INPUTS = tuple(kind for kind in kinds_of(Owner.APP, *Lifetime) if kind.affects_plans)


def records_of(view: View, kinds: Iterable[Kind], owner: str) -> list[KeyedObject]:
    """Return one owner's records of these kinds."""
    found: list[KeyedObject] = []
    for kind in kinds:
        if kind.is_numbered:
            found += view.all_keyed(kind.record, kind.prefix + owner)
        elif (record := view.keyed(kind.record, kind.prefix + owner)) is not None:
            found.append(record)
    return found


def owners_of(records: Iterable[KeyedObject], kinds: Iterable[Kind]) -> list[str]:
    """Return the owners of those records that are of one of the kinds, each once."""
    prefixes = {kind.record.id_for(kind.prefix): kind for kind in kinds}
    owners = (
        (record.id.rpartition("/")[0] if kind.is_numbered else record.id).removeprefix(prefix)
        for record in records
        for prefix, kind in prefixes.items()
        if record.id.startswith(prefix)
    )
    return list(dict.fromkeys(owners))
