"""Which app answers a DNS name on a shared network, from the deploy to the agent's reply."""

import asyncio
import socket
import struct
from collections.abc import Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from agent.network.desired_state import ClusterNetworks
from agent.network.dns.name_order import name_order
from agent.network.dns.network_views import ClusterViews, lookup_order
from manager.apps.commands.removal import AppRemover
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.state.keyed_changes import delete
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.apps.versions import app_of
from shoal.model.changes import Group
from shoal.model.dns import messages
from shoal.model.dns.answers import answer
from shoal.model.objects import NodeReport
from shoal.model.services.network_names import NetworkNames
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated

NOBODY: set[str] = set()


def on(*networks: str, image: str = "any", aliases: Iterable[str] = (), **more: Any) -> Any:
    joined = {name: {"aliases": list(aliases)} for name in networks or ("shared",)}
    return {"image": image, "networks": joined, **more}


class Lookups:
    """Resolves names as a task does, with assignments that follow each change of the store."""

    def __init__(self, shop: AppCluster) -> None:
        self.shop, self._memory = shop, shop.memory
        self._assignments = NetworkAssignments()
        self._watched: dict[tuple[str, str], set[str]] = {}
        shop.memory.listen(self._on_events)

    def _on_events(self, events) -> None:
        for event in events:
            self._assignments.note(event, self._memory)
        for (client, name), seen in self._watched.items():
            seen |= self.ask(client, name)

    def watch(self, client: str, name: str) -> set[str]:
        """Return a set that collects who answers from now on."""
        return self._watched.setdefault((client, name), set())

    async def deploy(self, app: str, /, options: Any = None, **services: Any) -> bool:
        document = project(**services) | {"networks": {"shared": {"name": "shared"}}}
        return (await self.shop.deploy(document, app=app, **options or {})).succeeded

    async def remove(self, app: str) -> None:
        manager = self.shop.manager
        await AppRemover(manager.operations, manager.clock, app).remove()
        await asyncio.sleep(30)

    def assigned(self, client: str) -> ClusterNetworks | None:
        """Return the networks of a client's task."""
        service = self._memory.service_named(client)
        tasks = self._memory.tasks_of_service(service.id) if service else ()
        task = next((t for t in tasks if t.networks and t.node_id and not t.ended), None)
        if task is None:
            return None
        own = [self._assignments.of(self._memory, n.network_id) for n in task.networks]
        return ClusterNetworks(
            node_id=task.node_id,
            underlay="",
            networks={entry.network.id: entry.network for entry in own},
            endpoints={key: e for entry in own for key, e in entry.endpoints.items()},
            services={key: s for entry in own for key, s in entry.services.items()},
        )

    def ask(self, client: str, name: str) -> set[str]:
        """Return the services that a name leads to, in whichever order a node has them."""
        if (networks := self.assigned(client)) is None:
            return set()
        services = networks.services
        owners = {ip: s.name for s in services.values() for ip in s.virtual_ips}
        for task in networks.endpoints.values():
            spec = self._memory.task(task.task_id).service_spec
            owners |= dict.fromkeys(task.addresses, spec.name)
        app = app_of(self._memory.service_named(client).spec.labels)
        return {
            owners[address]
            for order in (services, dict(reversed(services.items())))
            for address in resolve(replace(networks, services=order), app, name)
        }


def resolve(networks: ClusterNetworks, app: str, name: str) -> list[str]:
    zones = lookup_order(list(ClusterViews().update(networks).values()), app)
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, 1, 1)
    reply = answer(messages.parse(query), query[:2], zones, list.sort, 512)
    ends = range(len(query) + 16, len(reply) + 1, 16) if reply else ()
    return [socket.inet_ntoa(reply[end - 4 : end]) for end in ends]


async def with_billing(shop: AppCluster) -> Lookups:
    dns = Lookups(shop)
    assert await dns.deploy("billing", client=on())
    return dns


DNSRR = {"deploy": {"endpoint_mode": "dnsrr"}}


@pytest.mark.parametrize(
    ("name", "first", "second"),
    [
        ("api", {}, {}),
        ("api.shared", {}, {}),
        ("tasks.api", {}, {}),
        ("api", DNSRR, DNSRR),
        ("Pay", {"aliases": ["pay"]}, {"aliases": ["PAY"]}),
        ("pay", {"hostname": "pay"}, {"hostname": "pay"}),
        ("pay", {"hostname": "pay"}, {"aliases": ["pay"]}),
    ],
)
def test_name_stays_with_the_first_app(name: str, first: Any, second: Any) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        dns = await with_billing(shop)
        assert await dns.deploy("shop", api=on(**first))
        seen = dns.watch("billing_client", name)
        assert await dns.deploy("staging", api=on(**second), web=on())
        assert dns.ask("staging_web", name) == {"staging_api"}
        assert dns.ask("billing_client", "staging_api") == {"staging_api"}
        for change in ({"replicas": 0}, {"mode": "global"}, {}):
            deploy = first.get("deploy", {}) | change
            assert await dns.deploy("shop", api=on(**first | {"deploy": deploy}))
            assert await dns.deploy("staging", api=on(**second), web=on())
        assert seen == dns.ask("billing_client", name) == {"shop_api"}

    run()


@simulated
async def test_older_service_that_joins_later_does_not_take_the_name(shop: AppCluster) -> None:
    dns = Lookups(shop)
    assert await dns.deploy("staging", api=on("default"))
    assert await dns.deploy("shop", api=on())
    assert await dns.deploy("staging", api=on())
    assert await dns.deploy("billing", client=on())
    assert dns.ask("billing_client", "api") == {"shop_api"}


@simulated
async def test_name_of_a_removed_app_moves_only_with_a_deploy(shop: AppCluster) -> None:
    dns = await with_billing(shop)
    assert await dns.deploy("shop", api=on())
    assert await dns.deploy("staging", api=on())
    seen = dns.watch("billing_client", "api")
    await dns.remove("shop")
    assert dns.ask("billing_client", "api") == NOBODY
    assert await dns.deploy("shop", api=on())
    assert seen == {"shop_api"}
    await dns.remove("shop")
    assert await dns.deploy("staging", api=on())
    assert "staging_api takes over the name api on network shared" in shop.notices
    assert await dns.deploy("shop", api=on())
    assert dns.ask("billing_client", "api") == {"staging_api"}


@pytest.mark.parametrize("answered", ["shop_api", "staging_api"])
def test_name_without_a_record_stays_with_the_app_that_a_node_reports(answered: str) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        dns = await with_billing(shop)
        assert await dns.deploy("shop", api=on())
        assert await dns.deploy("staging", api=on())
        networks = dns.assigned("billing_client")
        assert name_order(networks.services.values()) == ()
        unmarked = (replace(s, private_names=()) for s in networks.services.values())
        order = name_order(sorted(unmarked, key=lambda service: service.name != answered))
        (network,) = networks.networks
        deletion = Group(delete(shop.memory, NetworkNames, network), "as in 0.8")
        await shop.manager.operations.writer.write(lambda: (deletion, None))
        assert dns.ask("billing_client", "api") == {"shop_api"}
        node = shop.memory.node(networks.node_id)
        for reported in (order, ()):
            report = NodeReport(description=node.description, name_order=reported)
            put = Put(keys.describe_key(node.id).encode(), encode(report))
            await shop.manager.kv.txn((), (put,))
            await asyncio.sleep(1)
            assert dns.ask("billing_client", "api") == {answered}

    run()


@pytest.mark.parametrize("name", ["db", "tasks.db", "postgres", "primary"])
def test_own_name_leads_to_no_other_app_before_its_service_exists(name: str) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        dns = Lookups(shop)
        db = on(aliases=["postgres"], hostname="primary")
        services = {"web": on(), "setup": "slow", "db": after("any", "setup") | db}
        assert await dns.deploy("shop", **services)
        seen = dns.watch("staging_web", name)
        assert await dns.deploy("staging", {"services": ("web",)}, **services)
        assert await dns.deploy("staging", **services)
        assert seen == {"staging_db"}

    run()


@simulated
async def test_own_name_on_another_network_leads_to_no_other_app(shop: AppCluster) -> None:
    dns = Lookups(shop)
    assert await dns.deploy("blog", db=on(), mail=on())
    assert await dns.deploy("shop", web=on(), db=on("default"))
    assert dns.ask("shop_web", "db") == NOBODY
    assert dns.ask("shop_web", "blog_db") == dns.ask("shop_web", "db.shared") == {"blog_db"}
    assert dns.ask("shop_web", "mail") == {"blog_mail"}
    assert await dns.deploy("shop", {"remove_orphans": True}, web=on())
    assert dns.ask("shop_web", "db") == {"blog_db"}


@simulated
async def test_own_database_wins_over_a_shared_one_also_while_it_is_down(
    shop: AppCluster,
) -> None:
    dns = Lookups(shop)
    assert await dns.deploy("platform", store=on(aliases=["postgres"]))
    seen = dns.watch("shop_web", "postgres")
    for replicas in (1, 0):
        postgres = on("default", deploy={"replicas": replicas, "endpoint_mode": "dnsrr"})
        assert await dns.deploy("shop", web=on("shared", "default"), postgres=postgres)
    assert seen == {"shop_postgres"}


@simulated
async def test_task_of_a_removed_app_reaches_no_other_app_while_it_stops(
    shop: AppCluster,
) -> None:
    dns, views = Lookups(shop), ClusterViews()
    for app in ("shop", "staging"):
        assert await dns.deploy(app, web=on(), db=on())
    networks = dns.assigned("staging_web")
    views.update(networks)
    left = {key: s for key, s in networks.services.items() if s.app == "shop"}
    zones = lookup_order(
        list(views.update(replace(networks, services=left)).values()), "staging"
    )
    assert next(zone for zone in zones if "db" in zone.names).names["db"] == ()


@simulated
async def test_network_of_one_app_has_no_record(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", db="db"))
    assert not shop.memory.all_keyed(NetworkNames)
