"""What `shoal doctor` reports about subnets that overlap existing routes."""

from typing import Any

from shoal.cli.doctor.addresses import judge_routes
from shoal.cli.doctor.finding import Level

ROUTES = [
    {"dst": "default", "gateway": "192.0.2.1", "dev": "eth0"},
    {"dst": "192.0.2.0/24", "dev": "eth0"},
    {"dst": "10.64.64.0/22", "dev": "sh-c"},
    {"dst": "10.64.68.0/22", "dev": "sh-x"},
    {"dst": "10.64.64.1", "dev": "sh-c", "table": "local", "type": "local"},
]


def network(name: str, subnet: str, **more: Any) -> dict[str, Any]:
    ipam = {"Config": [{"Subnet": subnet}]}
    return {"Name": name, "Driver": "overlay", "Ingress": False, "IPAM": ipam, **more}


def test_no_overlap_is_ok() -> None:
    known = [network("ingress", "10.64.0.0/11", Ingress=True), network("a", "10.0.1.0/24")]
    known.append(network("lan", "192.0.2.0/24", Driver="macvlan"))
    (said,) = judge_routes([*ROUTES, {"dst": "10.65.1.0/24", "dev": "tun0"}], known, "sh")
    assert said.level is Level.OK


def test_each_overlapping_route_is_reported() -> None:
    lan = {"dst": "10.64.69.0/24", "dev": "eth1"}
    bridge = {"dst": "172.18.0.0/16", "dev": "br-1"}
    own = {"dst": "172.29.0.0/16", "dev": "sh-l"}
    office = {"dst": "172.29.7.0/24", "dev": "eth1"}
    routes = [*ROUTES, lan, bridge, own, office]
    found = list(judge_routes(routes, [network("a", "172.18.5.0/24")], "sh"))
    assert [finding.level for finding in found] == [Level.PROBLEM] * 3
    assert (
        "10.64.69.0/24, which this host has a route to, overlaps 10.64.68.0/22" in found[0].says
    )
    assert "overlaps 172.18.5.0/24 of network a" in found[1].says
    assert "overlaps 172.29.0.0/16 of this host's network bridge" in found[2].says
