"""Which of a container's networks has the default route."""

from ipaddress import IPv4Network

from agent.network.address_pools import AddressPools
from agent.network.attached_endpoints import AttachedEndpoints
from agent.network.cluster_networks import ActiveClusterNetworks
from agent.network.desired_state import GWBRIDGE, Attachment, GatewayNetwork
from agent.network.link_plan import KernelNames
from agent.network.local_networks import LocalNetwork, Pool

RED = LocalNetwork(
    id="red",
    name="red",
    number=1,
    pools=(
        Pool(subnet="172.20.0.0/16", gateway="172.20.0.1"),
        Pool(subnet="fd01::/64", gateway="fd01::1"),
    ),
)


def test_the_gateway_network_gets_both_default_routes_back() -> None:
    names = KernelNames("t")
    pools = AddressPools(names, IPv4Network("172.17.0.0/16"), ipv6=True)
    pools.set_local_networks([RED], used=())
    gateway_network = GatewayNetwork(
        subnet="10.128.3.0/24", underlay="192.0.2.1", prefix6="fd00::/96"
    )
    pools.set_gateway_network(gateway_network, endpoints=())
    attached = AttachedEndpoints(names, pools, ActiveClusterNetworks())
    attached.add("c1", name_servers=())
    attached.join("c1", Attachment(network=GWBRIDGE))
    before = attached.get("c1").interfaces
    assert before[0].gateways == ("10.128.3.1", "fd00::a80:301")
    attached.join("c1", Attachment(network="red", priority=1))
    assert [interface.gateways for interface in attached.get("c1").interfaces] == [
        (),
        ("172.20.0.1", "fd01::1"),
    ]
    attached.leave("c1", "red")
    assert attached.move_default_route("c1") == before[0]
    assert attached.get("c1").interfaces == before
