"""The assignments that a manager sends to an agent: tasks, secrets, networks and more.

The manager has resolved everything: templates are expanded, secrets and configs attached, ports
and addresses allocated. A session starts with the complete set (`Assignments`); numbered diffs
(`Difference`) follow.
"""

import hashlib
from collections.abc import Mapping
from ipaddress import IPv6Address

import msgspec
from msgspec import field

from shoal.model.ids import ClusterID, NetworkID, NodeID, ServiceID, TaskID
from shoal.model.mesh import MeshTopology
from shoal.model.objects import TunnelKey
from shoal.model.replication.records import AssignedReplication
from shoal.model.services.assets import Assets
from shoal.model.spec.service import PortConfig
from shoal.model.spec.task import ContainerSpec, LogDriver, ResourceRequirements
from shoal.model.states import TaskState


class TaskNetwork(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A network of a task, with the task's addresses (with prefix length) and aliases on it."""

    network_id: NetworkID
    addresses: tuple[str, ...] = ()
    mac: str = ""
    aliases: tuple[str, ...] = ()
    driver_opts: Mapping[str, str] = field(default_factory=dict)


class RoutedPorts(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The ports that a starting task has to open: those of its routes, or expected ones.

    Attributes:
        ports: see also `shoal.model.ingress.port_readiness.IMAGE_PORT`.
        host_address: where to connect, if the task is on the host's network.
        in_update: an update waits for the task, and fails if the ports stay closed.
        listens_within: without `ports` or a health check, the seconds to wait for any port.
        expected: the ports that its predecessor listened on, or that it declares. Without a
            health check, the task waits for them for at most `expected_within` seconds.
        expected_udp: the UDP ports that its predecessor served. Without a health check, the
            task waits for them for at most `udp_within` seconds. If there are none yet, it
            waits that long for the leader to name them.
        shares_network: another port may be a sidecar's, and does not end that wait.
        is_sidecar: only the sockets of its own processes count, also those on loopback.
        sidecars: its new sidecars that are not ready. After its own ports, the task waits for
            them for at most `sidecars_within` seconds.
        is_database: a known database without a health check may be importing data. Before all
            else, the task waits until its server listens.
    """

    ports: tuple[int, ...] = ()
    host_address: str = ""
    in_update: bool = False
    listens_within: int = 0
    expected: tuple[int, ...] = ()
    expected_within: int = 0
    shares_network: bool = False
    is_sidecar: bool = False
    sidecars: tuple[str, ...] = ()
    sidecars_within: int = 0
    is_database: bool = False
    expected_udp: tuple[int, ...] = ()
    udp_within: int = 0


class LocalRestarts(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """After which exits a node restarts a task's container while it has no manager.

    Even if there are none, the node does not leave the container stopped for being unhealthy.

    Attributes:
        after_success: after exit code 0.
        delay_ms: the delay of the task's restart policy.
        after_boot: a user may start the container after a boot, so the node stores its secrets.
        may_run_twice: after a boot, the node starts it without a user's command.
    """

    after_failure: bool = False
    after_success: bool = False
    delay_ms: int = 0
    after_boot: bool = False
    may_run_twice: bool = False


class FileSource(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The earlier task on the same node whose files outside volumes a task gets.

    Attributes:
        volumes: the new volumes that get a copy. Without any, the container gets all files.
    """

    task: TaskID
    volumes: tuple[str, ...] = ()


class WatchedStart(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A start that is protected only while its node sees signs of a migration.

    Attributes:
        servers: the IP addresses of the app's other services that have data.
    """

    servers: tuple[str, ...] = ()


class AssignedTask(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One task that this node has to run.

    Attributes:
        name: the container's name, `web.1.<task id>`.
        ports: published on this host only (host mode).
        labels: the container's labels, including system labels.
        registry_auth: the base64url JSON that the client sent.
        drained: no node sends new requests to this task any more. A stopping task waits for
            this, up to a timeout.
        routed: the task is stopping and had an ingress route, so it waits longer for `drained`.
        attached: id of a container on this node that a user started with `docker run` on a
            cluster network. The task only represents it; the agent starts nothing.
        host_network: the task shares this node's network namespace.
        run_options: see `shoal.model.run_options`.
        restart_condition: for counting restarts, and for whether a task that has lost its
            conmon is stopped.
        routed_ports: only until the task runs.
        is_last: the task is stopping, and is its service's last one to receive requests.
        namespace_owners: for a sidecar, the tasks whose namespaces it joins, by service name.
        is_spared: it keeps running when it is unhealthy, and its status says so.
        may_start_slowly: it may be importing or migrating data, so it is not stopped before it
            has been ready once.
        local_restarts: only for the ingress, and for the tasks of `shoal deploy`.
        dockerenv: a value of `shoal.model.services.dockerenv.Default`.
        files_from: only until the task runs.
        awaited_paths: the bind sources that have had data. The task waits while one is missing.
        migration_watch: for a built image, only until the task runs.
        stops_before: the services whose containers outlast its own at the host's shutdown.
        is_moving: it is stopping because Shoal has moved its slot to another node.
        is_never_pulled: its image may come from other nodes, but from no registry.
        earlier_assets: the releases whose hashed files it also serves; only until it runs.
    """

    id: TaskID
    service_id: ServiceID
    service_name: str
    name: str
    slot: int = 0
    desired_state: TaskState = TaskState.RUNNING
    container: ContainerSpec = ContainerSpec()
    labels: Mapping[str, str] = field(default_factory=dict)
    resources: ResourceRequirements | None = None
    ports: tuple[PortConfig, ...] = ()
    log_driver: LogDriver | None = None
    registry_auth: str = ""
    networks: tuple[TaskNetwork, ...] = ()
    drained: bool = False
    attached: str = ""
    host_network: bool = False
    run_options: Mapping[str, str] = field(default_factory=dict)
    routed: bool = False
    restart_condition: str = ""
    routed_ports: RoutedPorts | None = None
    is_last: bool = False
    namespace_owners: Mapping[str, str] = field(default_factory=dict)
    is_spared: bool = False
    may_start_slowly: bool = False
    local_restarts: LocalRestarts | None = None
    dockerenv: str = ""
    files_from: FileSource | None = None
    awaited_paths: tuple[str, ...] = ()
    migration_watch: WatchedStart | None = None
    stops_before: tuple[str, ...] = ()
    is_never_pulled: bool = False
    is_moving: bool = False
    earlier_assets: tuple[Assets, ...] = ()


class Payload(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The content of a secret or config. The agent's journal never has it.

    Attributes:
        error: why the content is missing. Tasks that need it are rejected with this message.
    """

    id: str
    data: bytes = b""
    error: str = ""


class Peer(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Another node: its data path address, the subnet of its tasks, its WireGuard keys."""

    node_id: NodeID
    address: str
    subnet: str
    tunnel: tuple[TunnelKey, ...] = ()


class Subnet(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A subnet of a network and its gateway address. Routing between hosts uses neither."""

    subnet: str
    gateway: str = ""


class AssignedNetwork(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A cluster network assigned to this node: `ingress`, or one that its tasks use.

    `mtu` 0 means the underlay's maximum. `encrypted`: its packets need a WireGuard tunnel of
    their own; never set in a cluster with a mesh.
    """

    id: NetworkID
    name: str
    driver: str = "overlay"
    vni: int = 0
    subnets: tuple[Subnet, ...] = ()
    mtu: int = 0
    internal: bool = False
    attachable: bool = False
    encrypted: bool = False
    labels: Mapping[str, str] = field(default_factory=dict)
    options: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_overlay(self) -> bool:
        """Whether its packets travel between nodes through VXLAN."""
        return self.driver == "overlay"


class MeshPart(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """This node's part of the gateway network, which connects all hosts.

    Attributes:
        subnet: for this node's tasks.
        port: UDP port of VXLAN.
        prefix6: the cluster's IPv6 /96. The last 32 bits of an address in it are an IPv4
            address of this network.
        ingress: the same network as users see it; None if they have removed it.
    """

    subnet: str = ""
    port: int = 4789
    peers: tuple[Peer, ...] = ()
    prefix6: str = ""
    ingress: AssignedNetwork | None = None


HIDDEN_CLIENTS = ("192.88.99.128/25", "64:ff9b::c058:6380/121")
"""The addresses that a task sees for clients whose own address a node cannot keep.

They are the unused half of the retired 6to4 relay range (RFC 7526), and its NAT64 form. Unlike
the ranges for benchmarks, documentation and carriers, it is not on the usual private lists.
"""
PROXIED_CLIENTS = "192.88.99.129"
"""The one of them for the IPv6 clients that the task's own node proxies."""


def mesh_prefix6(cluster: ClusterID) -> str:
    """Return the cluster's unique local IPv6 /96 (RFC 4193); every manager computes the same.

    >>> mesh_prefix6(ClusterID("c1"))
    'fdd0:f631:ca1d:dba8:db3b:cfcb::/96'
    """
    digest = hashlib.sha256(cluster.encode()).digest()
    return f"{IPv6Address(bytes([0xFD, *digest[:11], 0, 0, 0, 0]))}/96"


class NetworkEndpoint(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A task's endpoint on a network, on any node.

    Attributes:
        node_id: where the task runs.
        underlay: that node's data path address.
        addresses: on the network, without prefix length; at most one per IP version.
        names: the container's name, hostname and own aliases.
        serving: DNS and virtual IPs send new requests to it: the task runs, is healthy and is
            not about to stop. A stopping task stays reachable by its address until it has
            ended.
        starting: its container is started, but it does not serve yet.
        slot: 0 for the task of a global service.
        hostname: with its domain, if the service sets one; an app's reverse lookups prefer it.
    """

    network_id: NetworkID
    task_id: TaskID
    node_id: NodeID
    underlay: str
    addresses: tuple[str, ...]
    mac: str
    names: tuple[str, ...] = ()
    service_id: ServiceID = ServiceID("")
    serving: bool = False
    starting: bool = False
    slot: int = 0
    hostname: str = ""

    @property
    def key(self) -> str:
        """The endpoint's cluster-wide unique key."""
        return f"{self.network_id}/{self.task_id}"


class NetworkService(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A service on a network. Its backends are the endpoints with the same `service_id`.

    `virtual_ips` have no prefix length and are at most one per IP version; none in mode
    `dnsrr`. `aliases` resolve like `name`.

    Attributes:
        app: set for an app of `shoal deploy`, whose tasks can reach starting tasks.
        fixed_addresses: the static IP addresses of its only task; they replace the virtual IPs
            of the same IP version.
        holding: while no task serves, new TCP connections to the virtual IPs wait for one.
        is_single: it never runs two tasks at once, so its virtual IPs are its task's identity.
        container_prefix: with a slot appended, the name that Compose gives to a container.
        adopts_volumes: it becomes single as soon as its task reports an anonymous volume.
        members: while `holding`, the services that form a cluster with it, which are not held.
        hostname: of a single task, unless it is a template; it resolves without a task too.
        is_leaving: its spec has left the network, or the project has dropped the service. So
            clients prefer its other networks, and other services that have its names.
        private_names: its names that another app owns on this network, in lower case. Only its
            own app resolves them to it.
        reserved_names: the names of its app's project that another app has on this network. Its
            app never resolves them to that one.
    """

    network_id: NetworkID
    service_id: ServiceID
    name: str
    aliases: tuple[str, ...] = ()
    virtual_ips: tuple[str, ...] = ()
    ports: tuple[PortConfig, ...] = ()
    app: str = ""
    fixed_addresses: tuple[str, ...] = ()
    holding: bool = False
    is_job: bool = False
    is_single: bool = False
    container_prefix: str = ""
    adopts_volumes: bool = False
    members: tuple[str, ...] = ()
    hostname: str = ""
    is_leaving: bool = False
    private_names: tuple[str, ...] = ()
    reserved_names: tuple[str, ...] = ()

    @property
    def key(self) -> str:
        """The cluster-wide unique key of this service on this network."""
        return f"{self.network_id}/{self.service_id}"


class Backend(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The address and port of a task that receives requests, reachable from every host."""

    address: str
    port: int
    node_id: NodeID = NodeID("")


class IngressPort(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A published port of the cluster and the tasks that receive its connections.

    A node prefers its own tasks. `local_only`: it never forwards to another node.
    `draining`: stopping tasks that get no new UDP flows, but keep those that they have.
    `ip_version`: the only one that it is open on; 0 for both.
    """

    protocol: str
    published: int
    backends: tuple[Backend, ...] = ()
    local_only: bool = False
    draining: tuple[Backend, ...] = ()
    ip_version: int = 0


class ManagerAddress(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A manager that this node may connect to, and its gRPC address `host:port`.

    `hostname` names it while there is no quorum.
    """

    node_id: NodeID
    address: str
    hostname: str = ""


class IngressSet(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """All published ports of the cluster."""

    ports: tuple[IngressPort, ...] = ()


class ManagerSet(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """All managers of the cluster."""

    managers: tuple[ManagerAddress, ...] = ()


class ClaimedVolume(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A volume of this node that a service needs, also while it has no task.

    Attributes:
        slot: the slot that has used it here; 0 if the service only refers to it.
        adopted_at: for an anonymous volume, the mount path at which the next task reuses it.
    """

    name: str
    service: str
    slot: int = 0
    adopted_at: str = ""


class OutdatedVolume(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A volume of this node that a service has moved away from."""

    name: str
    service: str
    moved_to: str


class AssignedVolumes(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """This node's claimed, outdated and replicated volumes."""

    claimed: tuple[ClaimedVolume, ...] = ()
    outdated: tuple[OutdatedVolume, ...] = ()
    replication: AssignedReplication = AssignedReplication()


class Assignments(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """All assignments of one node. Endpoints and services are stored by their `key`.

    `trust` identifies the certificate and root CAs that the node should have; empty means that
    nothing has to change. `mesh` is the routing mesh; `mesh_topology` is the WireGuard mesh, or
    None in a cluster without one.
    """

    tasks: Mapping[TaskID, AssignedTask] = field(default_factory=dict)
    secrets: Mapping[str, Payload] = field(default_factory=dict)
    configs: Mapping[str, Payload] = field(default_factory=dict)
    mesh: MeshPart = MeshPart()
    ingress: IngressSet = IngressSet()
    managers: ManagerSet = ManagerSet()
    role: str = "worker"
    trust: str = ""
    networks: Mapping[NetworkID, AssignedNetwork] = field(default_factory=dict)
    endpoints: Mapping[str, NetworkEndpoint] = field(default_factory=dict)
    services: Mapping[str, NetworkService] = field(default_factory=dict)
    volumes: AssignedVolumes = AssignedVolumes()
    mesh_topology: MeshTopology | None = None


class Difference(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A diff between two sets of a node's assignments; a full set is a diff from nothing.

    None in a field means that it is unchanged. `peers` and `removed_peers` change the peers of
    an otherwise unchanged `mesh`.
    """

    tasks: tuple[AssignedTask, ...] = ()
    removed_tasks: tuple[TaskID, ...] = ()
    secrets: tuple[Payload, ...] = ()
    removed_secrets: tuple[str, ...] = ()
    configs: tuple[Payload, ...] = ()
    removed_configs: tuple[str, ...] = ()
    mesh: MeshPart | None = None
    ingress: IngressSet | None = None
    managers: ManagerSet | None = None
    role: str | None = None
    trust: str | None = None
    networks: tuple[AssignedNetwork, ...] = ()
    removed_networks: tuple[NetworkID, ...] = ()
    endpoints: tuple[NetworkEndpoint, ...] = ()
    removed_endpoints: tuple[str, ...] = ()
    services: tuple[NetworkService, ...] = ()
    removed_services: tuple[str, ...] = ()
    volumes: AssignedVolumes | None = None
    mesh_topology: MeshTopology | None = None
    peers: tuple[Peer, ...] = ()
    removed_peers: tuple[NodeID, ...] = ()


class Stamp(msgspec.Struct, frozen=True, kw_only=True, order=True):
    """A fencing token: an agent ignores a message with a lower stamp than the last it applied.

    Ordered by incarnation, then leader epoch, then store revision.
    """

    incarnation: int
    epoch: int
    revision: int
