"""The routers of the URL that tells a load balancer whether to use this node. Pure.

Traefik answers by itself, so the URL also works while the agent or the managers are down.
An allow list that rejects everybody gives the status: `ping` needs a flag, and so a restart.
"""

from http import HTTPStatus

import msgspec

from agent.network.link_plan import ipv6_subnet_of
from shoal.model.assignment import HIDDEN_CLIENTS, PROXIED_CLIENTS, Assignments
from shoal.model.ingress.delivery import ABOVE_ALL_LABELS, HEALTH_PATH, LEAVING_ID
from shoal.model.ingress.routes import HTTP, HTTPS, NO_SERVICE
from shoal.model.ingress.traefik_options import NOBODY, Options

_BELOW_ALL_ROUTES = -(10**16)
_NO_DOMAIN = "(!HostRegexp(`[a-zA-Z]`) || HostRegexp(`:`))"
"""The header `Host` is missing, or is an IPv4 or IPv6 address."""


class NodeHealth(msgspec.Struct, frozen=True):
    """What decides the response.

    Attributes:
        is_leaving: this node is drained or shutting down.
        cluster, own: the ranges from which nodes pass connections on, and this node's part.
    """

    is_leaving: bool = False
    cluster: tuple[str, ...] = ()
    own: tuple[str, ...] = ()


def node_health(assignments: Assignments) -> NodeHealth:
    mesh, is_leaving = assignments.mesh, LEAVING_ID in assignments.secrets
    if mesh.ingress is None or not mesh.subnet:
        return NodeHealth(is_leaving)
    cluster, own = [pool.subnet for pool in mesh.ingress.subnets], [mesh.subnet]
    if mesh.prefix6:
        cluster.append(mesh.prefix6)
        own.append(ipv6_subnet_of(mesh.prefix6, mesh.subnet))
    return NodeHealth(is_leaving, (*cluster, *HIDDEN_CLIENTS), (*own, f"{PROXIED_CLIENTS}/32"))


def health_routes(health: NodeHealth) -> tuple[Options, Options]:
    """Return the routers and their middlewares.

    A request without a domain goes before all routes, so that an app for any domain does not
    answer it. One with a domain goes after them, so that every app keeps the path.
    """
    answers = [("", HTTPStatus.SERVICE_UNAVAILABLE if health.is_leaving else HTTPStatus.OK)]
    if health.cluster and not health.is_leaving:
        # A node without a Traefik has forwarded the request: the check is about that node.
        is_forwarded = f" && {_is_from(health.cluster)} && !{_is_from(health.own)}"
        answers.append((is_forwarded, HTTPStatus.SERVICE_UNAVAILABLE))
    routers: Options = {}
    for rank, (condition, status) in enumerate(answers):
        for place, host, priority in (
            ("first", f" && {_NO_DOMAIN}", ABOVE_ALL_LABELS),
            ("last", "", _BELOW_ALL_ROUTES),
        ):
            router = {
                "rule": f"Path(`{HEALTH_PATH}`){host}{condition}",
                "priority": priority + rank,
                "middlewares": [f"health-{status.value}"],
                "service": NO_SERVICE,
            }
            name = f"health-{place}-{status.value}"
            routers[f"{name}-{HTTP}"] = router | {"entryPoints": [HTTP]}
            routers[f"{name}-{HTTPS}"] = router | {"entryPoints": [HTTPS], "tls": {}}
    return routers, {f"health-{status.value}": fixed_answer(status) for _, status in answers}


def _is_from(ranges: tuple[str, ...]) -> str:
    return f"({' || '.join(f'ClientIP(`{text}`)' for text in ranges)})"


def fixed_answer(status: HTTPStatus) -> Options:
    """Return an allow list that no client is on. Traefik's `ping` would need a restart."""
    return {"ipAllowList": {"sourceRange": [NOBODY], "rejectStatusCode": status.value}}
