"""The spec of the cluster, as in `GET /swarm`, and the requests to create and unlock it."""

from collections.abc import Mapping

from msgspec import field

from shoal.model.formats.json_names import SwarmJSON, always
from shoal.model.spec.task import LogDriver


class OrchestrationConfig(SwarmJSON, frozen=True, kw_only=True):
    """How many ended tasks to keep per slot; a negative number keeps all, absent means 5."""

    task_history_retention_limit: int | None = always(5)


class RaftConfig(SwarmJSON, frozen=True, kw_only=True):
    """Swarm's Raft settings. The store is etcd, which uses only `snapshot_interval`."""

    snapshot_interval: int = always(10000)
    keep_old_snapshots: int | None = always(0)
    log_entries_for_slow_followers: int = always(500)
    election_tick: int = always(10)
    heartbeat_tick: int = always(1)


class DispatcherConfig(SwarmJSON, frozen=True, kw_only=True):
    """The heartbeat interval of agents in ns; 0 means the default. Swarm's default is 5 s."""

    heartbeat_period: int = always(1_000_000_000)


class ExternalCA(SwarmJSON, frozen=True, kw_only=True):
    """A certificate authority outside the cluster."""

    protocol: str = ""
    url: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    ca_cert: str = ""


class CAConfig(SwarmJSON, frozen=True, kw_only=True):
    """Validity of node certificates in ns. The CA is rotated when `ForceRotate` grows."""

    node_cert_expiry: int = always(7_776_000_000_000_000)
    external_cas: tuple[ExternalCA, ...] = ()
    signing_ca_cert: str = ""
    signing_ca_key: str = ""
    force_rotate: int = 0


class TaskDefaults(SwarmJSON, frozen=True, kw_only=True):
    """Defaults for new tasks whose service does not set them."""

    log_driver: LogDriver | None = None


class EncryptionConfig(SwarmJSON, frozen=True, kw_only=True):
    """Autolock: after a restart, managers wait until a user enters the unlock key."""

    auto_lock_managers: bool = always(False)


NAME_LABEL = "io.shoal.cluster.name"
"""The label of a cluster's spec that has its name."""


class ClusterSpec(SwarmJSON, frozen=True, kw_only=True):
    """The cluster's settings."""

    name: str = always("default")
    labels: Mapping[str, str] = always({})
    orchestration: OrchestrationConfig = always(OrchestrationConfig())
    raft: RaftConfig = always(RaftConfig())
    dispatcher: DispatcherConfig = always(DispatcherConfig())
    ca_config: CAConfig = always(CAConfig())
    task_defaults: TaskDefaults = always(TaskDefaults())
    encryption_config: EncryptionConfig = always(EncryptionConfig())


class InitRequest(SwarmJSON, frozen=True, kw_only=True):
    """The body of `POST /swarm/init`; `force_new_cluster` has no effect outside a cluster."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    data_path_port: int = 0
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 0
    force_new_cluster: bool = False
    auto_lock_managers: bool = False
    availability: str = ""
    spec: ClusterSpec = ClusterSpec()


class RemoteManager(SwarmJSON, frozen=True, kw_only=True):
    """A manager and its gRPC address (`host:port`)."""

    node_id: str
    addr: str


class RemoteManagers(SwarmJSON, frozen=True, kw_only=True):
    """All managers of the cluster. A manager sends this to a node that has no session."""

    remote_managers: tuple[RemoteManager, ...]


class UnlockRequest(SwarmJSON, frozen=True, kw_only=True):
    """The body of `POST /swarm/unlock`, and the response of `GET /swarm/unlockkey`."""

    unlock_key: str = always("")
