"""Warns about protocols that are unsafe or broken without the client's IP address. Pure.

The routing mesh gives a connection that it forwards to another node an internal source address.
Every deploy repeats the warning, because the danger lasts.
"""

from typing import NamedTuple

from shoal.model.defaults import endpoint_of, ingress_ports
from shoal.model.shoal_labels import LOCAL_ONLY, is_on
from shoal.model.spec.service import ServiceSpec


class _Protocol(NamedTuple):
    ports: frozenset[int]
    danger: str


_PROTOCOLS = (
    _Protocol(
        frozenset({25, 465, 587}),
        "A mail server that trusts private addresses is then an open relay, and its SPF checks"
        " and block lists fail",
    ),
    _Protocol(
        frozenset({53, 853}),
        "A DNS server that trusts private addresses is then an open resolver, and may allow"
        " anyone's zone transfers",
    ),
    _Protocol(
        frozenset({3478, 5349}),
        "A STUN or TURN server then tells clients a wrong address, and may trust outsiders",
    ),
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
                f"on {named}, a client that connects to a node without a task gets a private IP"
                f" address from the routing mesh. {protocol.danger}. To keep clients'"
                f" addresses, set the service label {LOCAL_ONLY}=true (deploy.labels in"
                " Compose), and point clients to the nodes that run the service"
            )
    return warnings
