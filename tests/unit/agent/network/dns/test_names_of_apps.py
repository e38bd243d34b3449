"""A task resolves the services of its own app before those of other apps."""

import socket
import struct
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from agent.network.desired_state import ClusterNetworks, Endpoint, Interface
from agent.network.dns.network_views import ClusterViews, app_of_container, lookup_order
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint, NetworkService
from shoal.model.dns import messages
from shoal.model.dns.answers import answer
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.stack_labels import APP_LABEL

SHARED, OWN = NetworkID("common"), NetworkID("private")
SHOP, BLOG = "10.0.0.1", "10.0.0.2"


def service(network: NetworkID, app: str, key: str, *virtual_ips: str) -> NetworkService:
    return NetworkService(
        network_id=network,
        service_id=ServiceID(f"{app}_{key}"),
        name=f"{app}_{key}",
        aliases=(f"{key}-alias", key),
        virtual_ips=virtual_ips,
    )


def resolve(
    name: str, *services: NetworkService, serving: Sequence[NetworkService] = ()
) -> str:
    """Resolve a name in a task of `my_shop_web`, whose first network is the shared one."""
    web = service(SHARED, "my_shop", "web", "10.0.0.3")
    task = NetworkEndpoint(
        network_id=SHARED,
        task_id=TaskID("t"),
        node_id=NodeID("n"),
        underlay="192.0.2.1",
        addresses=("10.0.0.9",),
        mac="",
        service_id=web.service_id,
    )
    backends = [
        replace(
            task,
            network_id=one.network_id,
            service_id=one.service_id,
            task_id=TaskID("backend"),
            addresses=("10.0.0.8",),
            serving=True,
        )
        for one in serving
    ]
    networks = ClusterNetworks(
        node_id=task.node_id,
        underlay=task.underlay,
        networks={
            SHARED: AssignedNetwork(id=SHARED, name=SHARED),
            OWN: AssignedNetwork(id=OWN, name=OWN, labels={APP_LABEL: "my_shop"}),
        },
        endpoints={one.key: one for one in (task, *backends)},
        services={f"{s.network_id}/{s.service_id}": s for s in (*services, web)},
    )
    interface = Interface(network=SHARED, addresses=("10.0.0.9/24",))
    app = app_of_container(Endpoint(container="c", interfaces=(interface,)), networks)
    zones = lookup_order(list(ClusterViews().update(networks).values()), app)
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, 1, 1)
    reply = answer(messages.parse(query), query[:2], zones, list.sort, 512)
    assert reply is not None
    return socket.inet_ntoa(reply[-4:]) if reply[7] else ""


@pytest.mark.parametrize("name", ["db", "db-alias"])
@pytest.mark.parametrize("own", [OWN, SHARED])
@pytest.mark.parametrize("other", [OWN, SHARED])
def test_own_app_service_takes_precedence_on_any_network(
    name: str, own: NetworkID, other: NetworkID
) -> None:
    blog, shop = service(other, "blog", "db", BLOG), service(own, "my_shop", "db", SHOP)
    assert resolve(name, blog, shop) == SHOP


def test_own_service_without_tasks_does_not_resolve_to_another_app() -> None:
    assert not resolve("db", service(SHARED, "blog", "db", BLOG), service(OWN, "my_shop", "db"))


def test_app_network_takes_precedence_among_other_apps_services() -> None:
    guest = service(OWN, "guest", "db", SHOP)
    assert resolve("db", service(SHARED, "blog", "db", BLOG), guest) == SHOP


@pytest.mark.parametrize("name", ["blog_db", "db.common"])
def test_other_app_resolves_by_full_name_or_network_suffix(name: str) -> None:
    blog, shop = service(SHARED, "blog", "db", BLOG), service(OWN, "my_shop", "db", SHOP)
    assert resolve(name, blog, shop) == BLOG


@pytest.mark.parametrize(("old", "new"), [(OWN, SHARED), (SHARED, OWN)])
@pytest.mark.parametrize("has_moved", [False, True])
def test_moving_service_resolves_on_its_new_network_once_a_task_serves_there(
    old: NetworkID, new: NetworkID, has_moved: bool
) -> None:
    leaving = replace(service(old, "my_shop", "api", SHOP), app="my_shop", is_leaving=True)
    joining = replace(service(new, "my_shop", "api", BLOG), app="my_shop")
    found = resolve("api", leaving, joining, serving=(leaving, *[joining] * has_moved))
    assert found == (BLOG if has_moved else SHOP)
