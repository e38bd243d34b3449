"""Names and virtual IPs of a service whose tasks are not healthy yet."""

import socket
import struct

import pytest

from agent.network.desired_state import ClusterNetworks
from agent.network.dns.network_views import ClusterViews, lookup_order, virtual_ip_overrides
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint, NetworkService
from shoal.model.dns import messages
from shoal.model.dns.answers import answer
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID

NETWORK, NODE, DB = NetworkID("net"), NodeID("n"), ServiceID("db")
VIP, FIRST, SECOND, CLIENT = "10.0.0.2", "10.0.0.9", "10.0.0.8", "10.0.0.7"


def task(address: str, state: str, slot: int = 1) -> NetworkEndpoint:
    return NetworkEndpoint(
        network_id=NETWORK,
        task_id=TaskID(address),
        node_id=NODE,
        underlay="192.0.2.1",
        addresses=(address,),
        mac="",
        service_id=DB,
        serving=state == "healthy",
        starting=state == "starting",
        slot=slot,
    )


class Network:
    """The service `shop_db` with these tasks, as containers of one node see it."""

    def __init__(
        self, *tasks: NetworkEndpoint, app: str = "shop", vip: str = VIP, fixed: str = ""
    ) -> None:
        service = NetworkService(
            network_id=NETWORK,
            service_id=DB,
            name="shop_db",
            aliases=("db", "Postgres"),
            virtual_ips=(vip,) if vip else (),
            fixed_addresses=(fixed,) if fixed else (),
            app=app,
        )
        networks = ClusterNetworks(
            node_id=NODE,
            underlay="192.0.2.1",
            networks={NETWORK: AssignedNetwork(id=NETWORK, name="net")},
            endpoints={endpoint.key: endpoint for endpoint in tasks},
            services={service.key: service},
        )
        self._view = ClusterViews().update(networks)[NETWORK]

    def resolve(self, name: str, client: str = CLIENT, app: str = "shop") -> list[str]:
        labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
        query = struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, 1, 1)
        zones = lookup_order([self._view], app, [client])
        reply = answer(messages.parse(query), query[:2], zones, list.sort, 512)
        assert reply is not None
        ends = range(len(query) + 16, len(reply) + 1, 16)
        return [socket.inet_ntoa(reply[end - 4 : end]) for end in ends]

    def backends(self, client: str = CLIENT, app: str = "shop") -> tuple[str, ...]:
        overrides = virtual_ip_overrides([self._view], app, [client])
        return {**self._view.virtual_ips, **overrides}[VIP]


@pytest.mark.parametrize("name", ["db", "shop_db", "postgres", "db.net", "tasks.db"])
@pytest.mark.parametrize("state", ["starting", "healthy", "stopping"])
def test_single_task_resolves_its_service_to_its_own_address(name: str, state: str) -> None:
    assert Network(task(FIRST, state)).resolve(name, FIRST) == [FIRST]


def test_only_the_own_app_reaches_starting_tasks() -> None:
    network = Network(task(FIRST, "starting"), task(SECOND, "preparing", 2))
    assert (network.resolve("db"), network.backends()) == ([VIP], (FIRST,))
    assert network.resolve("tasks.db") == [FIRST]
    for app in ("blog", ""):
        assert (network.backends(app=app), network.resolve("tasks.db", app=app)) == ((), [])


def test_old_task_keeps_traffic_until_the_new_one_is_healthy() -> None:
    network = Network(task(FIRST, "healthy"), task(SECOND, "starting"))
    assert (network.backends(), network.resolve("tasks.db")) == ((FIRST,), [FIRST])
    assert network.resolve("db", SECOND) == network.resolve("tasks.db", SECOND) == [SECOND]
    assert network.resolve("db", FIRST) == [FIRST]


def test_healthy_replicas_call_their_service_by_its_virtual_ip() -> None:
    network = Network(task(FIRST, "healthy"), task(SECOND, "healthy", 2))
    assert (network.resolve("db", FIRST), network.backends(FIRST)) == ([VIP], (SECOND, FIRST))


@pytest.mark.parametrize("other", ["starting", "healthy"])
def test_starting_replica_finds_itself_first_and_then_the_others(other: str) -> None:
    tasks = (task(FIRST, "starting"), task(SECOND, other, 2))
    assert Network(*tasks).resolve("db", FIRST) == [FIRST]
    assert Network(*tasks).resolve("tasks.db", FIRST) == [FIRST, SECOND]
    assert Network(*tasks, vip="").resolve("db", FIRST) == [FIRST, SECOND]


def test_dnsrr_name_has_starting_tasks_only_for_the_own_app() -> None:
    network = Network(task(FIRST, "starting"), vip="")
    assert (network.resolve("db"), network.resolve("db", app="blog")) == ([FIRST], [])


def test_task_of_docker_stack_keeps_the_virtual_ip_and_reaches_only_itself() -> None:
    network = Network(task(FIRST, "starting"), app="")
    assert (network.resolve("db", FIRST), network.backends(FIRST)) == ([VIP], (FIRST,))
    assert network.backends() == ()
    updating = Network(task(FIRST, "healthy"), task(SECOND, "starting"), app="")
    assert updating.backends(SECOND) == (FIRST,)


def test_name_of_a_fixed_address_resolves_without_a_task() -> None:
    assert Network(vip="", fixed=FIRST).resolve("db", app="") == [FIRST]
    assert Network(task(FIRST, "healthy"), vip="", fixed=FIRST).resolve("db") == [FIRST]
