"""Checks that run after each step, except those of updates (`updates`).

Each check gets every revision of the store after it was written, or what happened to a
container. The checks do not know how deciders decide; they only know what must never happen.
"""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_network

from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from shoal.model.changes import Event
from shoal.model.cluster_backups import LastBackup
from shoal.model.defaults import is_host_port, protocol_of, update_rule
from shoal.model.formats.addresses import without_prefix
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.ingress.certificates import Certificate
from shoal.model.objects import Network, Node, Service, Task
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState, UpdateOrder, UpdateState
from tests.doubles.fake_controller import ContainerEvent
from tests.simulation.hosts import Host
from tests.simulation.slots import SlotKey, slot_key_of
from tests.simulation.truth import Revision, Truth


class AcknowledgedWrites:
    """No acknowledged write is lost, and nothing is written without a request.

    A spec may only change because a user requested that spec (now or, if the outcome of a
    request was unknown, earlier), or because an update rolls back to the previous spec.
    """

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._created: dict[str, list[ServiceSpec]] = {}
        self._specs: dict[ServiceID, list[ServiceSpec]] = {}
        self._taken: dict[ServiceID, list[tuple[int, ServiceSpec]]] = {}
        self._removals: dict[ServiceID, None] = {}
        self._rollbacks: dict[ServiceID, None] = {}
        self._nodes: dict[NodeID, list[NodeSpec]] = {}
        self._node_removals: dict[NodeID, None] = {}

    # -- requests of users

    def wants_service(self, spec: ServiceSpec) -> None:
        self._created.setdefault(spec.name, []).append(canonical_service(spec))

    def has_service(self, service: ServiceID, spec: ServiceSpec) -> None:
        """Check an acknowledged creation: the service exists, or a user has removed it."""
        found = self._truth.view.service(service)
        if found is None and service not in self._removals:
            self._truth.report(f"service {spec.name} was acknowledged and is not there")

    def wants_spec(self, service: ServiceID, spec: ServiceSpec) -> None:
        self._specs.setdefault(service, []).append(canonical_service(spec))

    def has_spec(self, service: ServiceID, revision: int, spec: ServiceSpec) -> None:
        """Check an acknowledged update: the spec was written after `revision`."""
        if service in self._removals:
            return
        taken = self._taken.get(service, [])
        if not any(
            at > revision and written == canonical_service(spec) for at, written in taken
        ):
            self._truth.report(f"an acknowledged update of {spec.name} was never written")

    def wants_rollback(self, service: ServiceID) -> None:
        """A user requests a rollback to the previous spec, whatever that is by then."""
        self._rollbacks[service] = None

    def wants_removal(self, service: ServiceID) -> None:
        self._removals[service] = None

    def is_removed(self, service: ServiceID) -> None:
        if self._truth.view.service(service) is not None:
            self._truth.report(f"the acknowledged removal of service {service} is not there")

    def wants_node(self, node: NodeID, spec: NodeSpec) -> None:
        self._nodes.setdefault(node, []).append(spec)

    def wants_node_removal(self, node: NodeID) -> None:
        self._node_removals[node] = None

    # -- writes to the store

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            match event.object:
                case Service():
                    self._service(event, revision)
                case Node():
                    self._node(event)
                case _:
                    continue

    def _service(self, event: Event, revision: Revision) -> None:
        before, after = event.before, event.after
        if isinstance(before, Service) and after is None:
            if before.id not in self._removals:
                self._truth.report(f"service {before.spec.name} vanished")
            return
        assert isinstance(after, Service)
        self._taken.setdefault(after.id, []).append((revision.number, after.spec))
        if before is None:
            if after.spec not in self._created.get(after.spec.name, ()):
                self._truth.report(f"service {after.spec.name} is not as it was asked for")
            return
        assert isinstance(before, Service)
        if before.spec == after.spec or after.spec in self._specs.get(after.id, ()):
            return
        status = after.update_status
        back = status is not None and status.state is UpdateState.ROLLBACK_STARTED
        back = back or after.id in self._rollbacks
        if not back or after.spec != before.previous_spec:
            self._truth.report(f"nobody wanted this spec of {after.spec.name}")

    def _node(self, event: Event) -> None:
        before, after = event.before, event.after
        if not isinstance(before, Node):
            return
        if after is None:
            if before.id not in self._node_removals:
                self._truth.report(f"node {before.id} vanished")
            return
        assert isinstance(after, Node)
        if before.spec != after.spec and after.spec not in self._nodes.get(after.id, ()):
            self._truth.report(f"nobody wanted this spec of node {after.id}")


class LeaderWrites:
    """Leader-only writes come from the manager that holds the leader key."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth

    def check(self, revision: Revision) -> None:
        writer, leader = revision.writer, self._truth.leader
        if writer == leader:
            return
        for event in revision.events:
            what = _leaders_own(event)
            if what:
                self._truth.report(f"{writer} {what}, but the leader is {leader or 'nobody'}")


def _leaders_own(event: Event) -> str:
    match event.before, event.after:
        case (None, Task() as made) if made.reason != "started again":  # by `shoal app start`
            return f"made task {made.id}"
        case (Task() as gone, None):
            return f"deleted task {gone.id}"
        case (Task() as old, Task() as new) if (old.desired_state, old.node_id) != (
            new.desired_state,
            new.node_id,
        ):
            return f"directed task {new.id}"
        case (Node() as old, Node() as new) if old.state is not new.state:
            return f"judged node {new.id}"
        case (_, LastBackup() | Certificate() as record):
            return f"wrote {record.id}"
        case _:
            return ""


class TaskStates:
    """Task states never regress, tasks never move, and no live task is deleted."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            match event.before, event.after:
                case (Task() as before, Task() as after):
                    self._moves(before, after)
                case (Task() as gone, None):
                    self._deleted(gone)
                case _:
                    continue

    def _moves(self, before: Task, after: Task) -> None:
        name = self._truth.name(after)
        if after.status.state < before.status.state:
            fell = f"{before.status.state.name} to {after.status.state.name}"
            self._truth.report(f"the state of {name} fell from {fell}")
        if after.desired_state < before.desired_state:
            fell = f"{before.desired_state.name} to {after.desired_state.name}"
            self._truth.report(f"what is desired of {name} fell from {fell}")
        if before.node_id not in (None, after.node_id):
            self._truth.report(f"{name} moved from {before.node_id} to {after.node_id}")
        becomes_job = before.job_iteration is None and after.job_iteration is not None
        is_of_other_spec = before.spec_version != after.spec_version and not becomes_job
        if is_of_other_spec or before.slot != after.slot:
            self._truth.report(f"{name} is another task than it was")

    def _deleted(self, gone: Task) -> None:
        on = gone.node_id is not None and self._truth.view.node(gone.node_id) is not None
        if on and gone.status.state >= TaskState.ASSIGNED and not gone.ended:
            self._truth.report(
                f"{self._truth.name(gone)} was deleted while {gone.status.state.name}"
            )


class UniqueResources:
    """No two objects have the same published port, subnet, host port or address."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth

    def check(self, revision: Revision) -> None:
        kinds = {type(event.object) for event in revision.events if event.after is not None}
        if Service in kinds:
            self._services()
        if Node in kinds:
            self._nodes()
        if Network in kinds:
            self._networks()
        for network in sorted(_networks_of(revision.events)):
            self._addresses(network)
        if Task in kinds:
            for event in revision.events:
                if isinstance(event.after, Task) and event.after.node_id is not None:
                    self._host_ports(event.after.node_id)

    def _services(self) -> None:
        held: dict[tuple[str, int], str] = {}
        for service in self._truth.view.services():
            for port in service.endpoint.ports:
                if is_host_port(port) or not port.published_port:
                    continue
                key = (protocol_of(port), port.published_port)
                other = held.setdefault(key, service.spec.name)
                if other != service.spec.name:
                    self._truth.report(
                        f"port {key} is published by {other} and {service.spec.name}"
                    )

    def _nodes(self) -> None:
        held: dict[str, NodeID] = {}
        for node in self._truth.view.nodes():
            if node.subnet and held.setdefault(node.subnet, node.id) != node.id:
                self._truth.report(
                    f"subnet {node.subnet} is that of {held[node.subnet]} and {node.id}"
                )

    def _networks(self) -> None:
        vnis: dict[int, str] = {}
        subnets: list[tuple[str, IPv4Network | IPv6Network]] = []
        for network in self._truth.view.networks():
            if network.vni and vnis.setdefault(network.vni, network.id) != network.id:
                self._truth.report(f"VNI {network.vni} is that of two networks")
            for pool in network.pools:
                mine = ip_network(pool.subnet)
                for other, its in subnets:
                    if mine.version == its.version and mine.overlaps(its):
                        self._truth.report(f"subnets {mine} and {its} of {other} overlap")
                subnets.append((network.name, mine))

    def _addresses(self, identity: NetworkID) -> None:
        view = self._truth.view
        network = view.network(identity)
        held = {pool.gateway: "the gateway" for pool in network.pools} if network else {}
        takers: list[tuple[str, str]] = [
            (without_prefix(address), task.id)
            for task in view.tasks_on_network(identity)
            if not task.ended
            for place in task.networks
            if place.network_id == identity
            for address in place.addresses
        ]
        takers += [
            (without_prefix(ip.addr), service.id)
            for service in view.services()
            for ip in service.endpoint.virtual_ips
            if ip.network_id == identity
        ]
        for address, taker in takers:
            other = held.setdefault(address, taker)
            if other != taker:
                self._truth.report(f"{taker} and {other} have address {address}")

    def _host_ports(self, node: NodeID) -> None:
        held: dict[tuple[str, int], Task] = {}
        for task in self._truth.view.tasks_of_node(node):
            if task.ended or not task.wanted or task.status.state < TaskState.ASSIGNED:
                continue
            old = self._truth.view.task(task.replaces) if task.replaces else None
            if (
                task.desired_state is TaskState.READY
                and old
                and old.wanted
                and old.node_id == node
            ):
                continue  # it binds no port until the task that it replaces has stopped
            endpoint = task.service_spec.endpoint_spec
            for port in endpoint.ports if endpoint is not None else ():
                if not is_host_port(port) or not port.published_port:
                    continue
                other = held.setdefault((protocol_of(port), port.published_port), task)
                if other.id != task.id:
                    self._truth.report(
                        f"{self._truth.name(task)} and {self._truth.name(other)} have port"
                        f" {port.published_port} of {node}"
                    )


def _networks_of(events: Iterable[Event]) -> set[NetworkID]:
    """Return the networks on which an address was assigned."""
    found: set[NetworkID] = set()
    for event in events:
        match event.before, event.after:
            case before, Task() as task if task.networks:
                if not isinstance(before, Task) or before.networks != task.networks:
                    found.update(place.network_id for place in task.networks)
            case _, Service() as service:
                found.update(ip.network_id for ip in service.endpoint.virtual_ips)
            case _:
                continue
    return found


class Containers:
    """No wanted container is stopped, and a slot has only one running task at a time."""

    def __init__(self, truth: Truth, hosts: Mapping[NodeID, Host]) -> None:
        self._truth = truth
        self._hosts = hosts
        self._slots: dict[TaskID, tuple[ServiceID, SlotKey]] = {}
        self._start_firsts: dict[ServiceID, None] = {}

    def check(self, revision: Revision) -> None:
        """Remember the tasks' slots and the services with start-first updates.

        A container may exist longer than its task, and a start-first replacement is finished
        even if the order changes meanwhile.
        """
        for event in revision.events:
            match event.after:
                case Task() as task:
                    self._slots[task.id] = (task.service_id, slot_key_of(task))
                case Service() as service:
                    rules = [update_rule(service.spec, rollback=back) for back in (True, False)]
                    if any(rule.order is UpdateOrder.START_FIRST for rule in rules):
                        self._start_firsts[service.id] = None
                case _:
                    continue

    def container_event(self, node: NodeID, identity: TaskID, event: ContainerEvent) -> None:
        task = self._truth.view.task(identity)
        name = self._truth.name(task) if task is not None else identity
        self._truth.say(f"{node}: container of {name} {event}")
        match event:
            case ContainerEvent.STOPPED | ContainerEvent.REMOVED:
                if task is not None and task.wanted and not task.ended:
                    self._truth.report(f"{name} is wanted, and its container was {event}")
            case ContainerEvent.STARTED:
                if task is None:
                    return  # it is being removed, or its node was
                if task.node_id != node:
                    self._truth.report(f"{name} of {task.node_id} was started on {node}")
                self._check_other_tasks(node, task, name)
            case ContainerEvent.RESTARTED:
                self._truth.report(f"{name} is of no app, and was started twice")
            case ContainerEvent.ENDED | ContainerEvent.POWER_LOST | ContainerEvent.STOPPING:
                return

    def _check_other_tasks(self, node: NodeID, task: Task, name: str) -> None:
        if self._truth.recently_down(node) or task.desired_state is TaskState.REMOVE:
            return  # the cluster has written it off, but its agent does not know yet
        start_first = self._start_first(task)
        beside = [
            (where, other)
            for where, other in self._running_in(task)
            if other != task.id
            and not self._truth.recently_down(where)
            and not self._given_up(other, task.job_iteration, stopping=start_first)
        ]
        if len(beside) > int(start_first):
            listed = ", ".join(f"{other} on {where}" for where, other in beside)
            self._truth.report(f"{name} was started on {node} beside {listed}")

    def _running_in(self, task: Task) -> Iterable[tuple[NodeID, TaskID]]:
        key = (task.service_id, slot_key_of(task))
        for where, host in self._hosts.items():
            for other in host.containers.running():
                if self._slots.get(other) == key:
                    yield where, other

    def _given_up(self, task: TaskID, iteration: int | None, *, stopping: bool) -> bool:
        """Whether the slot may be used again although this task may still run.

        That is so for a task that is to be removed, and for one of an earlier run of a job. If
        tasks may run beside each other, it is also so for a task that is stopping.
        """
        found = self._truth.view.task(task)
        if found is None or found.desired_state is TaskState.REMOVE:
            return True
        if found.job_iteration != iteration and not found.wanted:
            return True
        return stopping and not found.wanted

    def _start_first(self, task: Task) -> bool:
        service = self._truth.view.service(task.service_id)
        if service is None:
            return True
        return service.id in self._start_firsts
