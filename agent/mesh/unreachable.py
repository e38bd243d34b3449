"""Explains why a host reaches no manager inside the mesh. Pure."""

from shoal.model.api.mesh import HostMesh


def no_manager_responds(mesh: HostMesh, seconds: float) -> str:
    """Return an error that names the endpoints that were tried, and the ports to open."""
    own = mesh.membership.own_peer
    tried = {path.peer: ", ".join(path.tried) for path in mesh.paths}
    managers = [p for p in mesh.membership.topology.peers if p.is_manager and p != own]
    attempts = "; ".join(
        f"{peer.name or peer.address} at {tried.get(peer.address) or 'no known endpoint'}"
        for peer in managers
    )
    ports = " or ".join(sorted({f"{peer.port}/udp" for peer in managers}))
    return (
        f"{own.name or own.address} got no response from a manager within {seconds:g} s (tried"
        f" {attempts}): open port {ports} on a manager, also in its provider's firewall, and"
        " let this host send UDP. The mesh cannot use TCP"
    )
