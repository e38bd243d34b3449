"""Warns about protocols that do not work without the client's IP address. Pure.

The routing mesh gives a connection that it forwards to another node a source address that
no program trusts. Every deploy repeats the warning, because those clients go on failing.
"""

from typing import NamedTuple

from shoal.model.assignment import HIDDEN_CLIENTS
from shoal.model.defaults import endpoint_of, ingress_ports
from shoal.model.shoal_labels import LOCAL_ONLY, is_on
from shoal.model.spec.service import ServiceSpec


class _Protocol(NamedTuple):
    ports: frozenset[int]
    result: str


_PROTOCOLS = (
    _Protocol(frozenset({25, 465, 587}), "A mail server's SPF checks and block lists fail"),
    _Protocol(frozenset({53, 853}), "A DNS server treats a client of your LAN as an outsider"),
    _Protocol(frozenset({3478, 5349}), "A STUN or TURN server tells clients a wrong address"),
)


def hidden_client_warnings(spec: ServiceSpec) -> list[str]:
    """Return a warning for each mail, DNS or STUN server behind the routing mesh."""
    if is_on(spec.labels, LOCAL_ONLY):
        return []
    ports, warnings = ingress_ports(endpoint_of(spec).ports), []
    for protocol in _PROTOCOLS:
        numbers = {
            port.published_port or port.target_port
            for port in ports
            if {port.published_port, port.target_port} & protocol.ports
        }
        if numbers:
            named = f"port{'s' * (len(numbers) > 1)} {', '.join(map(str, sorted(numbers)))}"
            warnings.append(
                f"on {named}, a client that connects to a node without a task appears to come"
                f" from {HIDDEN_CLIENTS[0]}. {protocol.result}. To keep clients' addresses,"
                f" set the service label {LOCAL_ONLY}=true (deploy.labels in Compose), and"
                " point clients to the nodes that run the service"
            )
    return warnings
