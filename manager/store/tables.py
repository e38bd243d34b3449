"""Indexed in-memory tables of cluster objects, in copy-on-write layers; implements `View`.

`Memory` is the bottom layer. A `Draft` is a layer on top with only the changes of one pass.
Parts of an index (the tasks of one service, the totals of one node) are copied on write. Totals
are updated incrementally; a property test compares them with a recount.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from operator import attrgetter
from typing import Any, cast

from manager.state.view import NO_TOTALS, NO_USE, NetworkUse, NodeTotals, may_write
from manager.store.network_use import NO_CLAIMS, NetworkClaims, add_claims, add_count, claims_of
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.defaults import host_ports
from shoal.model.ids import ConfigID, NetworkID, NodeID, SecretID, ServiceID, TaskID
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
from shoal.model.sidecars import owner_names
from shoal.model.states import TaskState

_ID = attrgetter("id")


class Bucket:
    """Objects by id. They are sorted when read, not when written."""

    __slots__ = ("_ids", "_ordered", "items")

    def __init__(self, items: dict[str, Any]) -> None:
        self.items = items
        self._ids: list[str] | None = None
        """Sorted; kept while objects are only replaced, as nodes are at each reconnect."""
        self._ordered: tuple[Any, ...] | None = None

    def put(self, identity: str, obj: Any) -> None:
        if identity not in self.items:
            self._ids = None
        self.items[identity] = obj
        self._ordered = None

    def drop(self, identity: str) -> None:
        self.items.pop(identity, None)
        self._ids = self._ordered = None

    def copy(self) -> Bucket:
        made = Bucket(dict(self.items))
        made._ids, made._ordered = self._ids, self._ordered
        return made

    def ordered(self) -> tuple[Any, ...]:
        """Return all objects, sorted by id."""
        if self._ordered is None:
            if self._ids is None:
                self._ids = sorted(self.items)
            self._ordered = tuple(map(self.items.__getitem__, self._ids))
        return self._ordered


def _index_keys(obj: StoredObject) -> list[tuple[str, str]]:
    """Return an object's index entries, as (index, key)."""
    match obj:
        case Task():
            return _task_index_keys(obj)
        case Node():
            return [("node", ""), ("manager", "")] if may_write(obj) else [("node", "")]
        case ServiceVersion():
            return [("version of", obj.service_id)]
        case Service():
            networks = obj.spec.task_template.networks
            on = [("service on", attachment.target) for attachment in networks]
            if (app := app_of(obj.spec.labels)) and not is_temporary(obj.spec.labels):
                on.append(("app", app))
            on.extend(("sidecar of", owner) for owner in owner_names(obj.spec))
            return [("service", ""), ("name", obj.spec.name), *on]
        case KeyedObject():
            parent = obj.id.partition("/")[2].rpartition("/")[0]
            return [(obj.table, key) for key in dict.fromkeys(("", parent))]
        case _:
            return [(type(obj).__name__.lower(), "")]


def _task_index_keys(task: Task) -> list[tuple[str, str]]:
    if task.attached is not None:
        found = [("attached", "")]
    else:
        found = [("service of", task.service_id)]
        if task.status.state <= TaskState.PENDING and task.wanted:
            found.append(("pending", ""))
    if task.node_id is not None:
        found.append(("node of", task.node_id))
    if task.networks and not task.ended:
        found.extend(("task on", attachment.network_id) for attachment in task.networks)
    return found


class Tables:
    """One layer of objects and indexes; lookups fall through to the layer below."""

    def __init__(self, below: Tables | None = None) -> None:
        self._below = below
        self._objects: dict[str, StoredObject | None] = {}
        self._buckets: dict[tuple[str, str], Bucket] = {}
        self._totals: dict[NodeID, NodeTotals] = {}
        self._uses: dict[NetworkID, NetworkUse] = {}
        self._revision = 0
        self.measure_stalls: Callable[[datetime], timedelta] = (
            below.measure_stalls if below is not None else lambda _: timedelta()
        )

    @property
    def revision(self) -> int:
        return self._revision if self._below is None else self._below.revision

    def stalled_since(self, since: datetime) -> timedelta:
        return self.measure_stalls(since)

    # -- reading -------------------------------------------------------------------------------

    def find(self, identity: str) -> StoredObject | None:
        """Return any object by its ID; IDs are unique across all kinds."""
        layer: Tables | None = self
        while layer is not None:
            if identity in layer._objects:
                return layer._objects[identity]
            layer = layer._below
        return None

    def bucket(self, index: str, key: str = "") -> Sequence[Any]:
        """Return the objects under a key of an index, sorted by id."""
        found = self._bucket((index, key))
        return found.ordered() if found is not None else ()

    def _bucket(self, key: tuple[str, str]) -> Bucket | None:
        layer: Tables | None = self
        while layer is not None:
            found = layer._buckets.get(key)
            if found is not None:
                return found
            layer = layer._below
        return None

    def _typed[T](self, identity: str, kind: type[T]) -> T | None:
        found = self.find(identity)
        return found if isinstance(found, kind) else None

    def cluster(self) -> Cluster | None:
        found = self.bucket("cluster")
        return cast("Cluster", found[0]) if found else None

    def node(self, node: NodeID) -> Node | None:
        return self._typed(node, Node)

    def nodes(self) -> Sequence[Node]:
        return self.bucket("node")

    @property
    def node_count(self) -> int:
        found = self._bucket(("node", ""))
        return len(found.items) if found is not None else 0

    def manager_nodes(self) -> Sequence[Node]:
        return self.bucket("manager")

    def service(self, service: ServiceID) -> Service | None:
        return self._typed(service, Service)

    def services(self) -> Iterable[Service]:
        return self.bucket("service")

    def service_named(self, name: str) -> Service | None:
        found = self.bucket("name", name)
        return cast("Service", found[0]) if found else None

    def services_of_app(self, app: str) -> Sequence[Service]:
        return self.bucket("app", app)

    def sidecars_of(self, owner: str) -> Sequence[Service]:
        return self.bucket("sidecar of", owner)

    def versions_of_service(self, service: ServiceID) -> Sequence[ServiceVersion]:
        return self.bucket("version of", service)

    def task(self, task: TaskID) -> Task | None:
        return self._typed(task, Task)

    def tasks(self) -> Iterable[Task]:
        return self._collect(Task)

    def service_versions(self) -> Iterable[ServiceVersion]:
        return self._collect(ServiceVersion)

    def _collect[T](self, kind: type[T]) -> list[T]:
        """Return all objects of a kind, sorted by ID. Slow: it scans every object."""
        seen, layer = self._objects, self._below
        while layer is not None:
            seen = {**layer._objects, **seen}
            layer = layer._below
        return sorted([stored for stored in seen.values() if isinstance(stored, kind)], key=_ID)

    def tasks_of_service(self, service: ServiceID) -> Sequence[Task]:
        return self.bucket("service of", service)

    def tasks_of_node(self, node: NodeID) -> Sequence[Task]:
        return self.bucket("node of", node)

    @property
    def has_pending_tasks(self) -> bool:
        found = self._bucket(("pending", ""))
        return found is not None and bool(found.items)

    def pending_tasks(self) -> Iterable[Task]:
        return self.bucket("pending")

    def attached_tasks(self) -> Sequence[Task]:
        return self.bucket("attached")

    def network(self, network: NetworkID) -> Network | None:
        return self._typed(network, Network)

    def networks(self) -> Iterable[Network]:
        return self.bucket("network")

    def network_use(self, network: NetworkID) -> NetworkUse:
        layer: Tables | None = self
        while layer is not None:
            found = layer._uses.get(network)
            if found is not None:
                return found
            layer = layer._below
        return NO_USE

    def tasks_on_network(self, network: NetworkID) -> Sequence[Task]:
        return self.bucket("task on", network)

    def services_on_network(self, network: NetworkID) -> Sequence[Service]:
        return self.bucket("service on", network)

    def secret(self, secret: SecretID) -> Secret | None:
        return self._typed(secret, Secret)

    def secrets(self) -> Iterable[Secret]:
        return self.bucket("secret")

    def config(self, config: ConfigID) -> Config | None:
        return self._typed(config, Config)

    def configs(self) -> Iterable[Config]:
        return self.bucket("config")

    def keyed[K: KeyedObject](self, kind: type[K], name: str) -> K | None:
        return self._typed(kind.id_for(name), kind)

    def all_keyed[K: KeyedObject](self, kind: type[K], parent: str = "") -> Sequence[K]:
        return self.bucket(kind.table, parent)

    def totals(self, node: NodeID) -> NodeTotals:
        layer: Tables | None = self
        while layer is not None:
            found = layer._totals.get(node)
            if found is not None:
                return found
            layer = layer._below
        return NO_TOTALS

    # -- writing -------------------------------------------------------------------------------

    def put(self, obj: StoredObject) -> StoredObject | None:
        """Add or replace an object. Return the previous one."""
        before, keys = self.find(obj.id), _index_keys(obj)
        if before is not None:
            self._unindex(before, kept=keys)
        self._objects[obj.id] = obj
        for key in keys:
            self._own_bucket(key).put(obj.id, obj)
        if isinstance(obj, Task):
            self._update_totals(obj, 1)
        self._update_network_use(claims_of(before), claims_of(obj))
        return before

    def drop(self, identity: str) -> StoredObject | None:
        """Remove an object and return it."""
        before = self.find(identity)
        if before is None:
            return None
        self._unindex(before)
        if self._below is None:
            del self._objects[identity]
        else:
            self._objects[identity] = None
        self._update_network_use(claims_of(before), NO_CLAIMS)
        if isinstance(before, Network):
            self._forget_use(before.id)
        return before

    def _unindex(self, obj: StoredObject, kept: Sequence[tuple[str, str]] = ()) -> None:
        for key in _index_keys(obj):
            if key in kept:
                continue  # the bucket keeps its order
            bucket = self._own_bucket(key)
            bucket.drop(obj.id)
            if self._below is None and not bucket.items:
                del self._buckets[key]
        if isinstance(obj, Task):
            self._update_totals(obj, -1)

    def _own_bucket(self, key: tuple[str, str]) -> Bucket:
        own = self._buckets.get(key)
        if own is None:
            below = self._below._bucket(key) if self._below is not None else None
            own = below.copy() if below is not None else Bucket({})
            self._buckets[key] = own
        return own

    def _update_totals(self, task: Task, sign: int) -> None:
        # A global task has its node before it is assigned, and must not count against itself.
        if task.node_id is None or task.ended or task.status.state < TaskState.ASSIGNED:
            return
        if task.attached is not None:
            return  # the scheduler ignores standalone containers
        own = self._totals.get(task.node_id)
        if own is None:
            own = self._totals[task.node_id] = _copy(self.totals(task.node_id))
        add_task(own, task, sign)
        if self._below is None and own == NO_TOTALS:
            del self._totals[task.node_id]

    def _update_network_use(self, before: NetworkClaims, after: NetworkClaims) -> None:
        """Update per-network IP address usage after an object changed."""
        if before == after:
            return
        for claims, sign in ((before.minus(after), -1), (after.minus(before), 1)):
            for network in claims.networks:
                add_claims(self._own_use(network), claims, network, sign)
        for network in before.networks:
            self._forget_use(network)

    def _forget_use(self, network: NetworkID) -> None:
        """Forget a network's totals once it is deleted and unused.

        Until then they are kept even if empty, since they hold the last assigned address.
        """
        own = self._uses.get(network)
        if own is None or self._below is not None or self.network(network) is not None:
            return
        if not own.taken and not own.waiting:
            del self._uses[network]

    def _own_use(self, network: NetworkID) -> NetworkUse:
        own = self._uses.get(network)
        if own is None:
            below = self.network_use(network)
            own = self._uses[network] = NetworkUse(
                taken=dict(below.taken), last=dict(below.last), waiting=dict(below.waiting)
            )
        return own


def _copy(totals: NodeTotals) -> NodeTotals:
    return NodeTotals(
        nano_cpus=totals.nano_cpus,
        memory_bytes=totals.memory_bytes,
        tasks=totals.tasks,
        by_service=dict(totals.by_service),
        host_ports=dict(totals.host_ports),
        discrete=dict(totals.discrete),
        named=dict(totals.named),
    )


def add_task(totals: NodeTotals, task: Task, sign: int) -> None:
    """Add a task to a node's totals (sign 1), or subtract it (sign -1)."""
    _add_exclusive(totals, task, sign)
    if not task.wanted:
        return
    totals.tasks += sign
    add_count(totals.by_service, task.service_id, sign)
    resources = task.spec.resources
    if resources is not None and resources.reservations is not None:
        totals.nano_cpus += sign * resources.reservations.nano_cpus
        totals.memory_bytes += sign * resources.reservations.memory_bytes


def _add_exclusive(totals: NodeTotals, task: Task, sign: int) -> None:
    """Count a task's host ports and generic resources, held until it ends."""
    for generic in task.generic_resources:
        if generic.discrete_resource_spec is not None:
            discrete = generic.discrete_resource_spec
            add_count(totals.discrete, discrete.kind, sign * discrete.value)
        if generic.named_resource_spec is not None:
            named = generic.named_resource_spec
            add_count(totals.named, (named.kind, named.value), sign)
    for port in host_ports(task.service_spec):
        if port.published_port:
            add_count(totals.host_ports, (port.protocol or "tcp", port.published_port), sign)


def tables_of(objects: Iterable[StoredObject]) -> Tables:
    """Return independent tables with these objects, for use in a thread."""
    made = Tables()
    for stored in objects:
        made.put(stored)
    return made
