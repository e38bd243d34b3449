"""The configuration that managers send to a node that runs Traefik. Pure.

It is sent as part of the node's secrets, which are sent incrementally and are not in its
journal. Each certificate is a separate secret, so a route change does not resend them.
"""

from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from shoal.model.ids import ServiceID
from shoal.model.ingress.traefik_options import Options

ROUTING_ID = "ingress/routing"
LEAVING_ID = "ingress/leaving"
"""A secret that a node has while it is drained or shutting down; its content has no meaning."""
HEALTH_PATH = "/.well-known/shoal/health"
LOCAL_ENTRY_POINT, LOCAL_PORT = "local", 8082
"""Traefik's loopback entry point, used by the agent and by Traefik's own subrequests."""
RESPONDER_PORT = 8083
"""The agent's port on Traefik's loopback address, for challenges and `MAINTENANCE_PATH`."""
MAINTENANCE_PATH = "/maintenance"
MAINTENANCE_HEADER = "Shoal-Maintenance"
"""Marks the responses for a stopped service, to tell them from a program's own 503."""
ABOVE_ALL_LABELS = 10**15 + 1
"""A router priority; even the next lower one is higher than a label can set."""
BELOW_SECURE_ROUTES = -3 * 10**15
"""Added to the priorities on port 80 while a trusted proxy gets the HTTPS routes there."""
TO_MANAGERS = "managers"
"""The name of Traefik's transport to the dashboard."""
INGRESS_KEY_HEADER = "X-Shoal-Ingress-Key"
"""Proves to a manager that a request comes from the ingress."""


class Routing(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the secret `ROUTING_ID`.

    Attributes:
        on: False for a Traefik that is still stopping after `shoal ingress off`.
        http: the section `http` of Traefik's dynamic configuration.
        backends: the addresses and ports on the gateway network that Traefik may connect to.
        certificates: ids of the secrets that each have a `KeyPair`.
        default_certificate: index of the certificate for clients that send no SNI.
        challenges: responses to HTTP-01 challenges, by token.
        held: URL schemes of the backends whose requests wait for a task to start.
        wakes: for the held backends of services that scale to zero, the service that a request
            wakes.
        tasks: the name of the task at each server's `IP:PORT`. Other servers are no tasks.
    """

    on: bool = True
    http: Options = {}
    backends: frozenset[tuple[str, int]] = frozenset()
    certificates: tuple[str, ...] = ()
    default_certificate: int | None = None
    challenges: dict[str, str] = {}
    held: dict[str, str] = {}
    wakes: dict[str, ServiceID] = {}
    tasks: dict[str, str] = {}

    def with_servers(self, choose: Callable[[list[Options]], Sequence[Options]]) -> Routing:
        """Return the routes in which each load balancer has the servers that it chooses."""
        services = dict(self.http.get("services", {}))
        for name, service in services.items():
            balancer = dict(service.get("loadBalancer", {}))
            if servers := balancer.pop("servers", None):
                if chosen := list(choose(servers)):
                    balancer["servers"] = chosen
                services[name] = service | {"loadBalancer": balancer}
        return replace(self, http=self.http | {"services": services})


def location_of(server: Options) -> str:
    """Return a server's key in `Routing.tasks`."""
    return str(server["url"]).partition("://")[2]
