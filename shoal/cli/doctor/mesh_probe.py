"""Measures a host's mesh paths with pings, for when its agent does not respond."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address

from shoal.cli.doctor.finding import CheckedHost
from shoal.common.clock import monotonic
from shoal.common.host.mesh_file import mesh_device
from shoal.common.linux import ping
from shoal.model.api.mesh import HostMesh, MeshMembership, MeshPath
from shoal.model.formats.addresses import is_ip_address, network_of
from shoal.model.mesh import MESH_MTU, MeshPeer

_SMALL_PING = 64
_ATTEMPTS = 2
_PARALLEL = 32


def probe_mesh(host: CheckedHost, mesh: MeshMembership) -> HostMesh:
    """Return what the agent would report. The device keeps working without the agent."""
    device = mesh_device(host.config)
    own = next((peer for peer in mesh.topology.peers if peer.address == mesh.address), None)
    result = partial(
        HostMesh, membership=mesh, public_key=own.public_key if own else "", device=device
    )
    if host.run(("ip", "link", "show", device)).status != 0:
        return result(
            error=f"{device} does not exist, and the agent that creates it does not respond:"
            " run `systemctl start shoal`, and read `journalctl -u shoal`"
        )
    peers = [peer for peer in mesh.topology.peers if peer is not own]
    with ThreadPoolExecutor(_PARALLEL) as pool:
        measured = list(pool.map(_measure, (peer.address for peer in peers)))
    # Read after the pings, from which WireGuard may have learned an endpoint.
    listed = host.run(("wg", "show", device, "endpoints"))
    if listed.status != 0:
        return result(error=f"`wg show {device}` failed: {listed.output}")
    endpoints = dict(line.partition("\t")[::2] for line in listed.output.splitlines())
    paths = (
        _path(peer, endpoints.get(peer.public_key, ""), mesh.topology.subnet, found)
        for peer, found in zip(peers, measured, strict=True)
    )
    return result(paths=tuple(paths))


def _path(
    peer: MeshPeer, endpoint: str, subnet: str, measured: tuple[float, int] | None
) -> MeshPath:
    address = endpoint.rpartition(":")[0].strip("[]")
    is_relayed = is_ip_address(address) and ip_address(address) in network_of(subnet)
    if measured is None:
        tried = (endpoint,) if address and not is_relayed else ()
        return MeshPath(peer=peer.address, kind="none", tried=tried)
    return MeshPath(
        peer=peer.address,
        kind="relayed" if is_relayed else "direct",
        endpoint="" if is_relayed else endpoint,
        relay=address if is_relayed else "",
        round_trip_seconds=measured[0],
        mtu=measured[1],
    )


def _measure(address: str) -> tuple[float, int] | None:
    """Return the round trip in seconds and the MTU; None if the peer does not respond."""
    for _ in range(_ATTEMPTS):
        began = monotonic()
        if ping.answers(address, _SMALL_PING):
            return monotonic() - began, _path_mtu(address)
    return None


def _path_mtu(address: str) -> int:
    passes, fails, size = _SMALL_PING, MESH_MTU + 1, MESH_MTU
    while fails - passes > 1:
        if any(ping.answers(address, size) for _ in range(_ATTEMPTS)):
            passes = size
        else:
            fails = size
        size = (passes + fails) // 2
    return passes
