"""Check the WireGuard mesh: its port, and the path, round trip and MTU of each pair of hosts.

A manager knows all pairs, and an agent those of its host. Without either, `mesh_probe` pings.
"""

import socket
from collections.abc import Iterable, Iterator

import msgspec

from shoal.cli.doctor.agent_api import ask_agent
from shoal.cli.doctor.finding import CheckedHost, Finding, Level, ok, problem
from shoal.cli.doctor.mesh_probe import probe_mesh
from shoal.common.error_text import printable
from shoal.common.host.mesh_file import load_membership, mesh_device
from shoal.common.host.ports import PortOwner, is_free, port_owner
from shoal.model.api.mesh import HostMesh, MeshMembership, MeshStatus
from shoal.model.api.routes.shoal_routes import MESH_HOST_STATUS, MESH_STATUS
from shoal.model.errors import FailedPrecondition
from shoal.model.mesh import DEFAULT_MESH_PORT
from shoal.model.mesh_health.diagnosis import diagnose_mesh
from shoal.model.mesh_health.findings import FindingKind, FindingLevel, MeshFinding
from shoal.model.mesh_health.pairs import (
    FEW_PAIRS,
    Pair,
    name_of_peer,
    pairs_of,
    round_trip_text,
    route_text,
    status_of_host,
)

_MEASURING_SECONDS = 40.0


def own_port(mesh: MeshMembership) -> int:
    """Return the UDP port of the host's WireGuard device."""
    ports = (peer.port for peer in mesh.topology.peers if peer.address == mesh.address)
    return next(ports, DEFAULT_MESH_PORT)


def port(host: CheckedHost) -> Iterable[Finding]:
    """Check that the mesh's UDP port is free, or used by the mesh's device."""
    if (mesh := host.mesh()) is None:
        return
    number, device = own_port(mesh), mesh_device(host.config)
    if host.run(("wg", "show", device, "listen-port")).output.strip() == str(number):
        yield ok(
            f"port {number}/udp (the WireGuard mesh) is held by {device}; it is the only port"
            " that other hosts need"
        )
    else:
        is_taken = not is_free(number, socket.SOCK_DGRAM)
        yield judge_port(number, port_owner(number, socket.SOCK_DGRAM) if is_taken else None)


def judge_port(number: int, holder: PortOwner | None) -> Finding:
    """Judge the mesh's port while the mesh's device does not listen on it."""
    name = f"port {number}/udp (the WireGuard mesh)"
    if holder is None:
        return ok(f"{name} is free")
    return problem(
        f"{name} is taken by {holder if holder.pid else 'another WireGuard or VXLAN device'}",
        "stop that, or give it another port; `wg show all listen-port` lists WireGuard devices",
    )


def paths(host: CheckedHost) -> Iterable[Finding]:
    """Show the paths, and name closed ports, MTU holes and missing relays."""
    try:
        mesh = load_membership(host.config)
    except FailedPrecondition as error:
        yield problem("this host's mesh configuration cannot be read", str(error))
        return
    if mesh is not None:
        yield from judge_status(_status(host, mesh), mesh.address)


def _status(host: CheckedHost, mesh: MeshMembership) -> MeshStatus:
    if answer := ask_agent(host, f"{MESH_STATUS.path()}?mtu=1", _MEASURING_SECONDS):
        status = msgspec.convert(answer, MeshStatus)
        if any(m.peer.address == mesh.address and not m.is_silent for m in status.members):
            return status
    if answer := ask_agent(host, f"{MESH_HOST_STATUS.path()}?mtu=1", _MEASURING_SECONDS):
        return status_of_host(msgspec.convert(answer, HostMesh))
    return status_of_host(probe_mesh(host, mesh))


def judge_status(status: MeshStatus, address: str) -> Iterator[Finding]:
    """Return the findings for the host with this mesh address."""
    pairs = pairs_of(status.members)
    if len(pairs) > FEW_PAIRS:
        pairs = [pair for pair in pairs if address in (end.address for end in pair.ends)]
    for pair in pairs:
        if pair.kind != "none" and not pair.has_mtu_hole:
            yield ok(printable(_described(pair)))
    name = next((name_of_peer(m.peer) for m in status.members if m.peer.address == address), "")
    findings = diagnose_mesh(status)
    for found in findings:
        level = _level(found, name)
        if level is Level.OK:
            yield ok(printable(". ".join(filter(None, (found.summary, found.remedy)))))
        else:
            yield Finding(
                level=level, says=printable(found.summary), helps=printable(found.remedy)
            )
    if len(status.members) == 1 and not findings:
        yield ok("this host is the only one in its mesh")


def _described(pair: Pair) -> str:
    facts = [route_text(pair.kind, pair.relay)]
    if pair.round_trip_seconds is not None:
        facts.append(f"round trip {round_trip_text(pair.round_trip_seconds)}")
    if pair.mtu:
        facts.append(f"MTU {pair.mtu}")
    return f"{' and '.join(map(name_of_peer, pair.ends))}: {', '.join(facts)}"


def _level(found: MeshFinding, name: str) -> Level:
    """Only an error on this host's paths is a problem, and not if the peer may just be off."""
    if found.level is FindingLevel.NOTE:
        return Level.OK
    is_ours = name in found.hosts and found.kind is not FindingKind.UNREACHABLE
    return Level.PROBLEM if is_ours and found.level is FindingLevel.ERROR else Level.WARNING
