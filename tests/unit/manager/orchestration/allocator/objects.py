"""Objects for the allocator's tests, and a function that runs all its deciders."""

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

from manager.cluster_objects.networks import canonical_network
from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from manager.orchestration.allocator import networks, ports, task_addresses, virtual_ips
from manager.state.view import NetworkUse
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.changes import Decision
from shoal.model.formats.addresses import address_to_int
from shoal.model.ids import ClusterID, NetworkID, ServiceID, TaskID
from shoal.model.objects import Cluster, Network, Service, Task, TaskStatus
from shoal.model.spec.network import IPAM, IPAMConfig, NetworkSpec
from shoal.model.spec.service import EndpointSpec, ServiceSpec
from shoal.model.spec.task import ContainerSpec, NetworkAttachmentConfig, TaskSpec
from shoal.model.states import TaskState
from tests.doubles.seeded_ids import SeededIds

NOW = datetime(2026, 1, 1, tzinfo=UTC)
IDS = SeededIds(1)


def cluster(**more: Any) -> Cluster:
    return Cluster(id=ClusterID("c" * 25), **more)


def network(name: str, subnet: str = "", **more: Any) -> Network:
    """Return a network that is not allocated yet. Its id is its name."""
    config = (IPAMConfig(subnet=subnet),) if subnet else ()
    spec = NetworkSpec(name=name, ipam=IPAM(config=more.pop("config", config)), **more)
    return Network(id=NetworkID(name), spec=canonical_network(spec))


def service(name: str, *on: str, **endpoint: Any) -> Service:
    """Return a service. Its id is its name."""
    spec = ServiceSpec(
        name=name,
        task_template=TaskSpec(
            container_spec=ContainerSpec(image="x"),
            networks=tuple(NetworkAttachmentConfig(target=target) for target in on),
        ),
        endpoint_spec=EndpointSpec(**endpoint),
    )
    return Service(id=ServiceID(name), spec=canonical_service(spec))


def task(of: Service, name: str, state: TaskState = TaskState.NEW, **more: Any) -> Task:
    return Task(
        id=TaskID(name),
        service_id=of.id,
        spec_version=1,
        service_spec=of.spec,
        status=TaskStatus(state=state),
        **more,
    )


def tables(*objects: Any) -> Tables:
    made = Tables()
    for obj in (cluster(), *objects):
        made.put(obj)
    return made


def apply_decision(into: Tables, decision: Decision) -> None:
    for group in decision.groups:
        for event in Draft(into).apply(group.changes):
            if event.after is None:
                into.drop(event.object.id)
            else:
                into.put(event.after)


def allocate_all(into: Tables) -> Tables:
    """Run all deciders of the allocator once for every object."""
    for one in list(into.networks()):
        apply_decision(into, networks.decide(into, one.id, NOW, IDS))
    for row in (ports, virtual_ips, task_addresses):
        for service in list(into.services()):
            apply_decision(into, row.decide(into, service.id, NOW, IDS))
    for network in list(into.networks()):
        apply_decision(into, networks.delete_removed(into, network.id, NOW, IDS))
    return into


def addresses_of(of: Tables, name: str) -> list[str]:
    """Return the addresses of one task."""
    found = of.task(TaskID(name))
    assert found is not None
    return [address for attachment in found.networks for address in attachment.addresses]


def recompute_network_use(view: Tables, identity: str) -> NetworkUse:
    """Recount a network's usage from all objects."""
    use = NetworkUse()
    holders: list[str] = [
        address
        for task in view.tasks()
        if not task.ended
        for place in task.networks
        if place.network_id == identity
        for address in place.addresses
    ]
    holders += [
        ip.addr
        for service in view.services()
        for ip in service.endpoint.virtual_ips
        if ip.network_id == identity
    ]
    for address in holders:
        number = address_to_int(address)
        use.taken[number] = use.taken.get(number, 0) + 1
    for task in view.tasks():
        waits = task.status.state is TaskState.NEW and task.status.err and not task.networks
        if waits and task.wanted and identity in _targets(task):
            use.waiting[task.service_id] = use.waiting.get(task.service_id, 0) + 1
    return use


def _targets(one: Task) -> Iterable[str]:
    return [place.target for place in one.spec.networks]
