"""`View`: the cluster's state as deciders read it.

Implemented by `manager.store.memory` (this manager's copy of the store) and
`manager.store.draft` (that copy with the changes of one pass). Iteration is always in the order
of ids, so that no decision depends on the order of a set. Do not keep returned sequences across
an await.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Protocol

import msgspec
from msgspec import field

from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.listening_ports import Listening, ListeningPorts
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.defaults import Mode, mode_of
from shoal.model.git.reviews import ReviewApp, review_scope
from shoal.model.ids import ConfigID, NetworkID, NodeID, SecretID, ServiceID, TaskID
from shoal.model.ingress.floating_ip import FloatingIP
from shoal.model.ingress.settings import SETTINGS
from shoal.model.ingress.traefik_source import PROXY_SERVICE, is_proxy
from shoal.model.mesh import MESH_SETTINGS, MeshSettings
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.objects import (
    Cluster,
    Config,
    KeyedObject,
    Network,
    Node,
    Secret,
    Service,
    ServiceVersion,
    Task,
)
from shoal.model.replication.records import ReplicatedVolume, VolumeRecord
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.shutdowns import MachineReport, NodeMachine, NodeShutdown
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeRole, NodeState
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim, claim_name


class NodeTotals(msgspec.Struct, kw_only=True, gc=False):
    """The total usage of a node's tasks; updated incrementally, read-only for deciders.

    CPU, memory and task count include every assigned task that should run and has not ended.
    Host-mode ports (protocol, port) and generic resources (units of discrete ones, names of
    named ones) also include stopping tasks, since they are exclusive.
    """

    nano_cpus: int = 0
    memory_bytes: int = 0
    tasks: int = 0
    by_service: dict[ServiceID, int] = field(default_factory=dict)
    host_ports: dict[tuple[str, int], int] = field(default_factory=dict)
    discrete: dict[str, int] = field(default_factory=dict)
    named: dict[tuple[str, str], int] = field(default_factory=dict)


NO_TOTALS = NodeTotals()


class NetworkUse(msgspec.Struct, kw_only=True, gc=False):
    """A network's allocated IP addresses; updated incrementally, read-only for deciders.

    Attributes:
        taken: number of holders by address (as an integer), for live tasks and virtual IPs.
            More than one is an error.
        last: the address that was assigned last, by IP family.
        waiting: the number of new tasks blocked on allocation, by service.
    """

    taken: dict[int, int] = field(default_factory=dict)
    last: dict[int, int] = field(default_factory=dict)
    waiting: dict[ServiceID, int] = field(default_factory=dict)


NO_USE = NetworkUse()


class View(Protocol):
    """Read-only access to the cluster's state, for deciders."""

    @property
    def revision(self) -> int:
        """The store revision that this view shows."""
        ...

    def stalled_since(self, since: datetime) -> timedelta:
        """Return for how long this leader or its store has stalled after a time.

        Add it to every deadline of a node or task: their reports could not arrive meanwhile.
        """
        ...

    def cluster(self) -> Cluster | None: ...

    def node(self, node: NodeID) -> Node | None: ...

    def nodes(self) -> Sequence[Node]: ...

    @property
    def node_count(self) -> int: ...

    def manager_nodes(self) -> Sequence[Node]:
        """Return the managers, and the nodes that are being promoted or demoted."""
        ...

    def totals(self, node: NodeID) -> NodeTotals:
        """Return a node's totals; `NO_TOTALS` if nothing runs there."""
        ...

    def service(self, service: ServiceID) -> Service | None: ...

    def services(self) -> Iterable[Service]: ...

    def service_named(self, name: str) -> Service | None: ...

    def services_of_app(self, app: str) -> Sequence[Service]:
        """Return an app's services, without the temporary ones of its one-off tasks."""
        ...

    def sidecars_of(self, owner: str) -> Sequence[Service]:
        """Return the services that join a namespace of the service with this name."""
        ...

    def versions_of_service(self, service: ServiceID) -> Sequence[ServiceVersion]:
        """Return the stored specs of a service, also after the service was deleted."""
        ...

    def service_versions(self) -> Iterable[ServiceVersion]: ...

    def task(self, task: TaskID) -> Task | None: ...

    def tasks(self) -> Iterable[Task]: ...

    def tasks_of_service(self, service: ServiceID) -> Sequence[Task]: ...

    def tasks_of_node(self, node: NodeID) -> Sequence[Task]: ...

    @property
    def has_pending_tasks(self) -> bool: ...

    def pending_tasks(self) -> Iterable[Task]:
        """Return the NEW or PENDING tasks that should run, for the scheduler."""
        ...

    def attached_tasks(self) -> Sequence[Task]:
        """Return the tasks that represent standalone containers; they have no service."""
        ...

    def network(self, network: NetworkID) -> Network | None: ...

    def networks(self) -> Iterable[Network]: ...

    def network_use(self, network: NetworkID) -> NetworkUse:
        """Return the addresses taken on a network; `NO_USE` if there are none."""
        ...

    def tasks_on_network(self, network: NetworkID) -> Sequence[Task]:
        """Return the tasks that are attached to a network and have not ended."""
        ...

    def services_on_network(self, network: NetworkID) -> Sequence[Service]:
        """Return the services whose current spec names the network."""
        ...

    def secret(self, secret: SecretID) -> Secret | None: ...

    def secrets(self) -> Iterable[Secret]: ...

    def config(self, config: ConfigID) -> Config | None: ...

    def configs(self) -> Iterable[Config]: ...

    def keyed[K: KeyedObject](self, kind: type[K], name: str) -> K | None: ...

    def all_keyed[K: KeyedObject](self, kind: type[K], parent: str = "") -> Sequence[K]:
        """Return the objects of a kind; with `parent`, those named `<parent>/<anything>`."""
        ...


def ingress_of(view: View) -> Network | None:
    """Return the ingress network; None if it was removed."""
    there = (
        network
        for network in view.networks()
        if network.spec.ingress and not network.pending_delete
    )
    return next(there, None)


def mesh_of(view: View) -> MeshSettings | None:
    """Return the settings of the WireGuard mesh; None if the cluster has none."""
    return view.keyed(MeshSettings, MESH_SETTINGS)


def may_write(node: Node) -> bool:
    """Whether a node is a manager, or is being promoted or demoted."""
    is_wanted = node.spec.role == NodeRole.MANAGER.value
    return is_wanted or node.role is NodeRole.MANAGER or node.manager is not None


def managers_in(view: View) -> dict[NodeID, str]:
    """Return each manager's address for agents, except managers being demoted."""
    return {
        node.id: node.manager.addr
        for node in view.manager_nodes()
        if node.manager is not None and node.spec.role == NodeRole.MANAGER.value
    }


def has_mesh(view: View) -> bool:
    return mesh_of(view) is not None


def public_addresses_of(view: View, node: Node) -> tuple[str, ...]:
    """Return the IP addresses at which visitors reach a node; on a mesh it may have none."""
    if record := view.keyed(NodeAddresses, node.id):
        return record.public
    return (node.addr,) if node.addr and not has_mesh(view) else ()


def floating_ip_of(view: View) -> str | None:
    """Return the floating IP; None without one, while the ingress is off, or while paused."""
    record, proxy = view.keyed(FloatingIP, SETTINGS), view.service_named(PROXY_SERVICE)
    if record is None or proxy is None or awaits_take_over(view):
        return None
    is_on = is_proxy(proxy.spec.name, proxy.spec.task_template.container_spec)
    return record.address if is_on else None


def contact_address_of(view: View, node: Node) -> str:
    """Return the IP address or DNS name at which an administrator reaches a node."""
    record = view.keyed(NodeAddresses, node.id)
    return record.contact if record else node.addr or node.joined_from


def manager_contacts(view: View, me: NodeID, *, prefer_public: bool) -> list[str]:
    """Return the addresses at which users reach the managers, that of `me` first.

    With `prefer_public`, managers behind NAT come last.
    """
    found = []
    for node, address in managers_in(view).items():
        record = view.keyed(NodeAddresses, node)
        is_last = prefer_public and record is not None and not record.public
        contact = record.contact if record else address.rpartition(":")[0].strip("[]")
        found.append((is_last, node != me, node, contact))
    return [contact for *_, contact in sorted(found)]


def is_returning(node: Node) -> bool:
    """Whether the node was a manager before a restore, and has not yet rejoined."""
    return node.role is NodeRole.MANAGER and node.assigned_role is NodeRole.WORKER


def machine_of(view: View, node: NodeID) -> MachineReport | None:
    """Return a node's last report about its machine, if any."""
    record = view.keyed(NodeMachine, node)
    return record.report if record is not None else None


def has_begun_shutdown(view: View, node: Node) -> bool:
    """Whether the node's present session says that its machine is shutting down."""
    record = view.keyed(NodeMachine, node.id)
    if record is None or node.session is None or not node.is_connected:
        return False
    return record.session == node.session.session


def is_shutting_down(view: View, node: NodeID) -> bool:
    """Whether a node is shutting down in an orderly way, or has done so and is still off."""
    return view.keyed(NodeShutdown, node) is not None


def loses_quorum(view: View, node: Node) -> bool:
    """Whether the other managers are too few for a quorum, even if all of them are up."""
    managers = len(managers_in(view))
    return node.manager is not None and managers - 1 <= managers // 2


def takes_quorum_along(view: View, identity: NodeID) -> bool:
    """Whether a node's machine has begun to shut down, and there is no quorum without it."""
    node, record = view.node(identity), view.keyed(NodeShutdown, identity)
    has_begun = record is not None and record.began_at is not None
    return has_begun and node is not None and loses_quorum(view, node)


def goes_on_alone(view: View, record: VolumeRecord) -> bool:
    """Whether a volume's second copy must be dropped now, because no leader can do it later."""
    primary = view.node(record.primary)
    stays = primary is not None and primary.is_connected
    stays &= not is_shutting_down(view, record.primary)
    return stays and record.secondary is not None and takes_quorum_along(view, record.secondary)


def is_stopped(view: View, service: Service) -> bool:
    """Whether `shoal app stop` keeps the service without tasks."""
    record = view.keyed(ServiceStop, service.id)
    return record is not None and record.spec_version == service.spec_version


def listening_of(view: View, spec: ServiceSpec) -> Listening:
    """Return what is known about the ports of a service's tasks."""
    record = view.keyed(ListeningPorts, app_of(spec.labels))
    return record.services.get(spec.name, Listening()) if record else Listening()


def reviews_of(view: View, app: str) -> list[ReviewApp]:
    """Return an app's review apps, also those that are being removed."""
    return [review for review in view.all_keyed(ReviewApp) if review.app == app]


def is_review_app(view: View, app: str) -> bool:
    return view.keyed(ReviewApp, app) is not None


def with_review_apps(view: View, granted: tuple[str, ...]) -> tuple[str, ...]:
    """Return the apps that a user is limited to, and the review apps that come with them."""
    return granted + tuple(
        review.own_name
        for review in view.all_keyed(ReviewApp)
        if review.app in granted or review_scope(review.app) in granted
    )


def awaits_take_over(view: View) -> bool:
    """Whether the cluster was created from a backup, and the old one may still be running.

    Work that two clusters must not both do is paused meanwhile (`manager.state.pauses`).
    """
    return view.keyed(PendingTakeOver, PENDING) is not None


def has_one_pinned_replica(spec: ServiceSpec) -> bool:
    """Whether a service has at most one replica, and volume pinning is not disabled."""
    is_single = mode_of(spec) is Mode.REPLICATED and most_replicas(spec) <= 1
    return is_single and is_on(spec.labels, PIN_VOLUMES, default=True)


def adopted_volumes(view: View, service: Service | None) -> AnonymousVolumes | None:
    """Return the anonymous volumes that a service's next task reuses, if any."""
    if service is None or (record := view.keyed(AnonymousVolumes, service.id)) is None:
        return None
    return record if has_one_pinned_replica(service.spec) else None


def has_claimed_anonymous_volume(view: View, service: Service) -> bool:
    """Whether an anonymous volume pins a service as a named one would."""
    names = record.names.values() if (record := adopted_volumes(view, service)) else ()
    return any(
        view.keyed(VolumeClaim, claim_name(service.spec.name, 1, name)) is not None
        for name in names
    )


def incarnation_of(view: View) -> int:
    """Return the cluster's incarnation; 0 before the cluster exists."""
    cluster = view.cluster()
    return cluster.incarnation if cluster is not None else 0


def is_confirmed(view: View, volume: ReplicatedVolume) -> bool:
    """Whether a volume's record is known to be the newest, which a restored one is not."""
    return volume.incarnation == incarnation_of(view)


def primary_of(view: View, volume: str) -> NodeID | None:
    """Return the primary's node; None for a volume that is not replicated."""
    replicated = view.keyed(ReplicatedVolume, volume)
    return replicated.record.primary if replicated is not None else None


def is_lost(node: Node) -> bool:
    """Whether the node is down, or will be unless it connects again."""
    return node.state is NodeState.DOWN or (
        node.lost_since is not None and not node.is_connected
    )


def creation_order(task: Task) -> tuple[object, str]:
    """Sort key: the oldest task first."""
    return (task.created_at, task.id)
