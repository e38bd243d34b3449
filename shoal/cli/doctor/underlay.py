"""Check whether packets reach the other hosts: directly, by VXLAN and by WireGuard."""

import json
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.common.host.mesh_file import mesh_device
from shoal.common.linux import ping

_VXLAN_OVERHEAD = 50
_SMALLEST_PING = 28
"""Bytes of a ping without data: the headers of IPv4 and ICMP."""


def underlay(host: CheckedHost) -> Iterable[Finding]:
    """Check that packets of the full MTU reach every other node. `mesh` does that on a mesh."""
    if host.mesh():
        return
    for peer in sorted(_peers(host)):
        mtu = _mtu_towards(host, peer)
        full = ping.answers(peer, mtu)
        yield judge_path(
            peer, mtu, answers=full or ping.answers(peer, _SMALLEST_PING), full=full
        )


def judge_path(peer: str, mtu: int, *, answers: bool, full: bool) -> Finding:
    """Diagnose MTU problems from the results of small and full-size pings."""
    if full:
        return ok(f"packets of {mtu} bytes reach {peer}")
    if not answers:
        return warning(
            f"{peer} does not respond to ping: cannot test packets of {mtu} bytes",
            "allow ICMP between the hosts to test the MTU",
        )
    return problem(
        f"{peer} responds, but packets of {mtu} bytes are dropped: large responses from its"
        " containers are lost",
        "set the hosts' link to the path MTU, or give networks a smaller one (`docker"
        f" network create --opt com.docker.network.driver.mtu=...`, {_VXLAN_OVERHEAD} less)",
    )


def tunnels(host: CheckedHost) -> Iterable[Finding]:
    """Check whether each host answers through VXLAN."""
    mesh = host.mesh()
    for peer, inside in sorted(_peers(host).items()):
        if not inside:
            continue
        through = ping.answers(inside, _SMALLEST_PING)
        plainly = through or ping.answers(peer, _SMALLEST_PING)
        if mesh is None:
            yield judge_tunnel(peer, host.config.vxlan_port, through=through, plainly=plainly)
        elif plainly:  # the check `mesh` reports a peer without a path
            name = next((p.name for p in mesh.topology.peers if p.address == peer), "")
            yield judge_mesh_tunnel(name or peer, mesh_device(host.config), through=through)


def judge_mesh_tunnel(peer: str, device: str, *, through: bool) -> Finding:
    """Diagnose VXLAN to a peer that responds inside the mesh."""
    if through:
        return ok(f"{peer} is reachable through VXLAN inside the mesh")
    return problem(
        f"{peer} responds inside the mesh, but not through VXLAN: containers on the two hosts"
        " cannot reach each other, and published ports cannot route to its tasks",
        f"the firewalls of both hosts must accept all traffic on the interface {device}; run"
        f" `shoal doctor` on {peer} too. No other port needs to be open between them",
    )


def judge_tunnel(peer: str, port: int, *, through: bool, plainly: bool) -> Finding:
    """Diagnose blocked VXLAN from the results of tunneled and direct pings."""
    if through:
        return ok(f"{peer} is reachable through VXLAN (UDP port {port})")
    if not plainly:
        return warning(
            f"{peer} responds neither directly nor through VXLAN (UDP port {port}): it is"
            " down or unreachable",
            "check that host and the firewalls between; a host behind NAT needs a VPN",
        )
    return problem(
        f"{peer} responds, but not through VXLAN (UDP port {port}): containers on the two"
        " hosts cannot reach each other, and published ports cannot route to its tasks",
        f"allow UDP port {port} between the hosts, in both directions; `shoal doctor` on"
        f" {peer} shows whether its own rules drop it",
    )


def handshakes(host: CheckedHost) -> Iterable[Finding]:
    """Check that every WireGuard peer has completed a handshake."""
    listed = host.run(("wg", "show", "interfaces"))
    for device in listed.output.split() if listed.status == 0 else ():
        if device.startswith(f"{host.config.link_prefix}-w"):
            endpoints = host.run(("wg", "show", device, "endpoints"))
            last = host.run(("wg", "show", device, "latest-handshakes"))
            yield from judge_handshakes(
                _two_columns(endpoints.output), _two_columns(last.output)
            )


def judge_handshakes(
    endpoints: Mapping[str, str], last: Mapping[str, str]
) -> Iterator[Finding]:
    """Evaluate each peer's last handshake (0: never). Both mappings are keyed by public key."""
    for key, endpoint in sorted(endpoints.items(), key=lambda each: each[1]):
        peer, _, port = endpoint.rpartition(":")
        if not port.isdigit():  # its address is not known yet
            continue
        if last.get(key, "0") != "0":
            yield ok(f"{peer} is reachable on encrypted networks (UDP port {port})")
        else:
            yield problem(
                f"{peer} has never completed a WireGuard handshake (UDP port {port}):"
                " encrypted networks do not reach it",
                f"allow UDP port {port} between the hosts, in both directions",
            )


def _two_columns(text: str) -> dict[str, str]:
    rows = (line.split() for line in text.splitlines())
    return {row[0]: row[1] for row in rows if len(row) == 2}


def _peers(host: CheckedHost) -> dict[str, str]:
    """Map each other host's IP address to its address in the gateway network."""
    device = f"{host.config.link_prefix}-x"
    listed = host.run(("bridge", "-j", "fdb", "show", "dev", device))
    if listed.status != 0:
        return {}
    entries = [entry for entry in json.loads(listed.output or "[]") if "dst" in entry]
    known = host.run(("ip", "-j", "-4", "neigh", "show", "dev", device))
    inside = {
        neighbor["lladdr"]: neighbor["dst"]
        for neighbor in json.loads(known.output or "[]")
        if known.status == 0 and "lladdr" in neighbor
    }
    return {entry["dst"]: inside.get(entry["mac"], "") for entry in entries}


def _mtu_towards(host: CheckedHost, peer: str) -> int:
    route = host.run(("ip", "-j", "route", "get", peer))
    device = json.loads(route.output)[0].get("dev", "") if route.status == 0 else ""
    file = Path("/sys/class/net") / device / "mtu"
    return int(file.read_text()) if device and file.exists() else 1500
