"""Host names, reverse lookups and Compose's container names of an app's tasks."""

import dnslib
import pytest

from agent.network.desired_state import ClusterNetworks
from agent.network.dns.network_views import ClusterViews, lookup_order
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint, NetworkService
from shoal.model.dns import messages
from shoal.model.dns.answers import answer
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID

NETWORK, NODE, DB = NetworkID("net"), NodeID("n"), ServiceID("db")
VIP, FIRST, SECOND = "10.0.0.2", "10.0.0.8", "10.0.0.9"


def task(address: str, hostname: str = "", slot: int = 1, **state: bool) -> NetworkEndpoint:
    return NetworkEndpoint(
        network_id=NETWORK,
        task_id=TaskID(address),
        node_id=NODE,
        underlay="192.0.2.1",
        addresses=(address,),
        mac="",
        names=(f"shop_db.{slot}.t{address[-1]}", *filter(None, [hostname.partition(".")[0]])),
        hostname=hostname,
        service_id=DB,
        slot=slot,
        **(state or {"serving": True}),
    )


class Client:
    """Another container of the app, on a network with `shop_db` and these tasks."""

    def __init__(self, *tasks: NetworkEndpoint, app: str = "shop", **fields: object) -> None:
        service = NetworkService(
            network_id=NETWORK,
            service_id=DB,
            name="shop_db",
            aliases=("db",),
            virtual_ips=(VIP,),
            app=app,
            **fields,
        )
        networks = ClusterNetworks(
            node_id=NODE,
            underlay="192.0.2.1",
            networks={NETWORK: AssignedNetwork(id=NETWORK, name="net")},
            endpoints={endpoint.key: endpoint for endpoint in tasks},
            services={service.key: service},
        )
        self.view = ClusterViews().update(networks)[NETWORK]

    def resolve(self, name: str, kind: str = "A") -> list[str]:
        query = bytes(dnslib.DNSRecord.question(name, kind).pack())
        zones = lookup_order([self.view], "shop")
        reply = answer(messages.parse(query), query[:2], zones, list.sort, 512)
        records = dnslib.DNSRecord.parse(reply).rr if reply else []
        return [str(record.rdata).rstrip(".") for record in records]

    def confirmed_name(self, address: str) -> str:
        reversed_address = ".".join(reversed(address.split(".")))
        (name,) = self.resolve(f"{reversed_address}.in-addr.arpa", "PTR")
        assert address in self.resolve(name)
        return name


@pytest.mark.parametrize("name", ["db", "tasks.db", "pg", "pg.example.org", "pg.net"])
def test_names_of_a_single_task_resolve_to_the_virtual_ip(name: str) -> None:
    lost = task(FIRST, "pg.example.org", serving=False)
    client = Client(lost, task(SECOND, "pg.example.org", starting=True), is_single=True)
    assert client.resolve(name) == [VIP]
    assert client.view.sources == {SECOND: VIP}


def test_host_name_of_a_single_task_resolves_between_tasks() -> None:
    assert Client(is_single=True, hostname="PG").resolve("pg") == [VIP]


def test_single_task_that_is_not_reported_yet_is_a_source_but_not_listed() -> None:
    client = Client(task(FIRST, serving=False), is_single=True)
    assert (client.view.sources, client.resolve("tasks.db")) == ({FIRST: VIP}, [])


@pytest.mark.parametrize("hostname", ["pg", "db", "pg.example.org", ""])
def test_reverse_lookup_of_a_single_task_gives_its_host_name(hostname: str) -> None:
    client = Client(task(FIRST, hostname), is_single=True)
    assert client.confirmed_name(VIP) == (hostname or "shop_db.net")
    assert client.confirmed_name(FIRST) == "shop_db.1.t8.net"


def test_reverse_lookups_of_replicas_give_their_host_names() -> None:
    client = Client(task(FIRST, "rabbit-1"), task(SECOND, "rabbit-2", 2, starting=True))
    assert [client.confirmed_name(a) for a in (FIRST, SECOND)] == ["rabbit-1", "rabbit-2"]
    assert client.confirmed_name(VIP) == "shop_db.net"


def test_reverse_lookup_skips_a_host_name_that_leads_elsewhere() -> None:
    assert Client(task(FIRST, "db")).confirmed_name(FIRST) == "shop_db.1.t8.net"
    shared = Client(task(FIRST, "pg"), task(SECOND, "pg", 2, starting=True))
    assert [shared.confirmed_name(a) for a in (FIRST, SECOND)] == ["pg", "shop_db.2.t9.net"]


def test_reverse_lookup_outside_of_apps_gives_the_task_name() -> None:
    assert Client(task(FIRST, "pg"), app="").confirmed_name(FIRST) == "shop_db.1.t8.net"


def test_container_names_of_compose_resolve_to_their_slots() -> None:
    client = Client(task(FIRST), task(SECOND, slot=2), container_prefix="shop-db-")
    found = [client.resolve(f"shop-db-{slot}") for slot in (1, 2, 3)]
    assert found == [[FIRST], [SECOND], []]
