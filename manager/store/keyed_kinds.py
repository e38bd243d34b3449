"""The kinds of `KeyedObject` that managers store. To add a kind, add a line here."""

from shoal.model.access.records import (
    AccessSettings,
    AppImages,
    AppUser,
    DashboardDomain,
    DeployerImages,
    DeployerSidecar,
    EndedSession,
    OidcEmailTrust,
    OidcProvider,
    PrivateRouteNames,
    SignInLink,
    User,
)
from shoal.model.alerts import Alert, AlertChannel, AlertSettings, AlertSilence
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.bind_records import AppBinds
from shoal.model.apps.compose_files import ComposeFiles
from shoal.model.apps.domains import AppDomains
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.network_demand import NetworkDemand
from shoal.model.apps.placement import AppPlacement
from shoal.model.apps.records import AppEdits, AppOrigin, ExternalVolumes, VersionNote
from shoal.model.apps.settings import AppSettings, VersionSources
from shoal.model.apps.versions import AppVersion
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.backup import BackupSchedule, ConstraintWaivers, LastBackup
from shoal.model.canary.records import Canary
from shoal.model.ingress.certificates import (
    AcmeAccount,
    Certificate,
    CertificateOrder,
    CertificateRenewal,
    IngressCA,
)
from shoal.model.ingress.settings import ExposedPorts, IngressSettings
from shoal.model.mesh import MeshMember, MeshSettings, NodeMeshReport
from shoal.model.objects import KeyedObject
from shoal.model.plugins import ClusterPlugin
from shoal.model.public_addresses import NodeAddresses
from shoal.model.releases import ClusterFormat
from shoal.model.replication.records import DiscardedCopy, ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
from shoal.model.replication.requests import VolumeRequest
from shoal.model.rollouts import AppRollout
from shoal.model.sidecars import NamespaceOwners
from shoal.model.volume_backups import AppRestore, VolumeBackupRecord, VolumeSchedule
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    HostMountVolume,
    NodeVolumeDetails,
    NodeVolumes,
    OutdatedCopy,
    VolumeClaim,
)

KEYED_KINDS: tuple[type[KeyedObject], ...] = (
    ClusterFormat,  # cluster/format
    AddressPlan,  # address-plan/<app>
    Alert,  # alert/<id>
    AlertChannel,  # alert-channel/<name>
    AlertSettings,  # alert-settings/settings
    AlertSilence,  # alert-silence/<what it matches>
    AppBinds,  # app-binds/<app>
    AppDomains,  # app-domains/<app>
    AppEdits,  # app-edits/<app>
    AppOrigin,  # app-origin/<app>
    AppPlacement,  # app-placement/<app>
    AppSettings,  # app-settings/<app>
    VersionSources,  # app-version-sources/<app>/<number>
    AppVersion,  # app-version/<app>/<number>
    VersionNote,  # app-version-note/<app>/<number>
    ExternalVolumes,  # external-volumes/<app>
    AppRollout,  # rollout/<app>
    ServiceStop,  # service-stop/<service>
    ServiceScale,  # scale/<service>
    OneOff,  # one-off/<service>
    Canary,  # canary/<service>
    ComposeFiles,  # compose-files/app/<app>, compose-files/service/<id>
    AccessSettings,  # access/settings
    User,  # user/<name>
    DashboardDomain,  # dashboard-domain/settings
    SignInLink,  # sign-in-link/<digest of its code>
    AppUser,  # app-user/<name>
    AppImages,  # app-images/<app>
    PrivateRouteNames,  # private-route-names/<service>
    OidcProvider,  # oidc/settings
    OidcEmailTrust,  # oidc-email-trust/settings
    EndedSession,  # ended-session/<id>
    DeployerImages,  # deployer-images/<repository, percent-encoded>
    DeployerSidecar,  # deployer-sidecar/<service>
    BackupSchedule,  # backup-schedule/scheduled
    LastBackup,  # last-backup/<scheduled or manual>
    VolumeSchedule,  # volume-backup-schedule/scheduled
    VolumeBackupRecord,  # volume-backup/<app>/<volume>/<copy>
    AppRestore,  # app-restore/<app>
    ConstraintWaivers,  # constraint-waivers/<node>
    VolumeHold,  # volume-hold/<id>
    NetworkDemand,  # network-demand/<network id>
    NamespaceOwners,  # namespace-owners/<task>
    NodeAddresses,  # node-addresses/<node>
    NodeVolumes,  # node-volumes/<node>
    NodeVolumeDetails,  # node-volume-details/<node>
    AnonymousVolumes,  # anonymous-volumes/<service>
    OutdatedCopy,  # outdated-volume/<node>/<volume>
    HostMountVolume,  # host-mount-volume/<volume>
    VolumeClaim,  # volume-claim/<service name>/<slot>.<volume>
    ReplicatedVolume,  # replicated-volume/<volume>
    VolumeRequest,  # volume-request/<volume>
    DiscardedCopy,  # discarded-copy/<node>/<uid>
    NodeReplication,  # node-replication/<node>
    ExposedPorts,  # exposed-ports/<service>
    IngressSettings,  # ingress/settings
    Certificate,  # certificate/<source>/<digest of its names>
    CertificateOrder,  # certificate-order/<domain>
    CertificateRenewal,  # certificate-renewal/acme/<digest of its names>
    AcmeAccount,  # acme-account/<digest of the directory's URL>
    ClusterPlugin,  # cluster-plugin/<name>
    IngressCA,  # ingress-ca/root
    MeshSettings,  # mesh/settings
    MeshMember,  # mesh-member/<mesh address>
    NodeMeshReport,  # mesh-report/<node>
)
