"""Check whether subnets of the cluster overlap with networks that this host has routes to."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Any

from shoal.cli.doctor.agent_api import ask_agent
from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem
from shoal.model.subnet_conflicts import RouteConflicts, specific_routes


def addresses(host: CheckedHost) -> Iterable[Finding]:
    """Compare the host's other routes with Shoal's own and with the cluster's networks."""
    routes: list[Mapping[str, Any]] = []
    for family in ("-4", "-6"):
        listed = host.run(("ip", "-j", family, "route", "show", "table", "all"))
        routes += json.loads(listed.output or "[]") if listed.status == 0 else []
    networks = ask_agent(host, "/networks") or []
    mesh_subnet = mesh.topology.subnet if (mesh := host.mesh()) else ""
    yield from judge_routes(routes, networks, host.config.link_prefix, mesh_subnet)


def judge_routes(
    routes: Sequence[Mapping[str, Any]],
    networks: Sequence[Mapping[str, Any]],
    prefix: str,
    mesh_subnet: str = "",
) -> Iterator[Finding]:
    """Evaluate `routes` from `ip -j` against `networks` from the Engine API."""
    subnets = {
        pool["Subnet"]: f"network {network['Name']}"
        for network in networks
        if network["Driver"] == "overlay" and not network["Ingress"]
        for pool in network["IPAM"].get("Config") or ()
    } | ({mesh_subnet: "the WireGuard mesh"} if mesh_subnet else {})
    others = []
    for route in routes:
        device, subnet = route.get("dev", ""), route.get("dst", "default")
        is_mesh_guard = subnet == mesh_subnet and route.get("type") == "unreachable"
        if subnet == "default" or route.get("table") == "local" or is_mesh_guard:
            continue
        if device == f"{prefix}-c":
            subnets[subnet] = "this host's containers"
        elif device == f"{prefix}-x":
            subnets[subnet] = "another host's containers"
        elif device == f"{prefix}-l":
            subnets[subnet] = "this host's network bridge"
        elif device.startswith(f"{prefix}-n"):
            subnets[subnet] = "a bridge network of this host"
        elif not device.startswith(f"{prefix}-"):
            others.append(ip_network(subnet))
    conflicts = RouteConflicts(subnets).of(specific_routes(others))
    for sentence in conflicts:
        yield problem(
            sentence,
            "networks: recreate them, without --subnet or with another one; hosts'"
            " containers: recreate the network `ingress` with an unused --subnet;"
            " containers on `bridge`: put them on a network of their own"
            + (
                "; the mesh keeps its subnet: renumber the other network" if mesh_subnet else ""
            ),
        )
    if not conflicts:
        yield ok("no cluster network overlaps with this host's other routes")
