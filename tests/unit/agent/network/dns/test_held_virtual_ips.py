"""Which clients wait while a service's only task is replaced, and for how long."""

import pytest

from agent.network.desired_state import ClusterNetworks
from agent.network.dns.held_virtual_ips import HeldVirtualIps
from agent.network.dns.network_views import ClusterViews, virtual_ip_overrides
from agent.network.load_balancing import HOLD
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint, NetworkService
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID

NETWORK, NODE = NetworkID("net"), NodeID("n")
VIP, WEB, CLIENT = "10.0.0.2", "10.0.0.9", "10.0.0.7"


def backends(
    holds: HeldVirtualIps,
    now: float,
    *,
    web: str = "starting",
    client: str = "serving",
    holding: bool = True,
) -> tuple[str, ...]:
    """Return the backends of `web`'s virtual IP, as seen from `client`."""
    endpoints = [
        NetworkEndpoint(
            network_id=NETWORK,
            task_id=TaskID(name),
            node_id=NODE,
            underlay="192.0.2.1",
            addresses=(address,),
            mac="",
            service_id=ServiceID(name),
            serving=state in ("serving", "job", "member"),
            starting=state == "starting",
        )
        for name, address, state in (("web", WEB, web), ("client", CLIENT, client))
    ]
    services = [
        NetworkService(
            network_id=NETWORK,
            service_id=ServiceID(name),
            name=f"shop_{name}",
            app="shop",
            virtual_ips=(VIP,) if name == "web" else (),
            holding=holding and name == "web",
            members=("shop_client", "shop_web") if client == "member" else (),
            is_job=name == "client" and client == "job",
        )
        for name in ("web", "client")
    ]
    networks = ClusterNetworks(
        node_id=NODE,
        underlay="192.0.2.1",
        networks={NETWORK: AssignedNetwork(id=NETWORK, name="net")},
        endpoints={endpoint.key: endpoint for endpoint in endpoints},
        services={service.key: service for service in services},
    )
    view = holds.added_to(ClusterViews().update(networks), networks, now)[NETWORK]
    return {**view.virtual_ips, **virtual_ip_overrides([view], "shop", [CLIENT])}[VIP]


def test_connections_are_held_between_old_and_new_task() -> None:
    holds = HeldVirtualIps()
    assert backends(holds, 0, web="serving") == (WEB,)
    assert backends(holds, 100, web="stopping") == HOLD
    assert backends(holds, 101, web="starting", client="stopping") == HOLD
    assert backends(holds, 102, web="serving") == (WEB,)
    assert holds.next_end is None


def test_hold_expires_after_30_seconds_and_resets_for_the_next_gap() -> None:
    holds = HeldVirtualIps()
    assert backends(holds, 0) == backends(holds, 29) == HOLD
    assert holds.next_end == 30
    assert backends(holds, 30) == (WEB,)
    backends(holds, 40, web="serving")
    assert backends(holds, 50) == HOLD


@pytest.mark.parametrize("client", ["starting", "job", "member"])
def test_jobs_members_and_starting_tasks_reach_the_starting_task(client: str) -> None:
    assert backends(HeldVirtualIps(), 0, client=client) == (WEB,)


def test_service_that_is_down_without_an_update_refuses_connections() -> None:
    assert backends(HeldVirtualIps(), 0, web="stopping", holding=False) == ()
