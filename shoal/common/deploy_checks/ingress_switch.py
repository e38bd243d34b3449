"""Turns the ingress on, and waits until Traefik runs on its nodes."""

import shlex
from collections.abc import Callable

from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.interfaces import Cluster
from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.api import IngressHost, IngressSpec, IngressStatus
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.stored_causes import MISSING_IMAGES, parse_cause

_WAIT_SECONDS = 600.0
_PEER_SECONDS = 180.0
"""How long a node may take to try again, and to fetch the image from another node."""


async def switch_on(cluster: Cluster, spec: IngressSpec) -> IngressStatus:
    """Turn the ingress on and wait for Traefik. On FailedPrecondition it stays on."""
    return await await_traefik(cluster, await cluster.turn_on_ingress(spec))


async def await_traefik(cluster: Cluster, status: IngressStatus) -> IngressStatus:
    """Wait until no Traefik is starting; raise FailedPrecondition if one has failed.

    A node whose pull has failed is waited for while it can get the image from another node.
    """
    status = await _await_while(cluster, status, _is_starting, _WAIT_SECONDS)
    status = await _await_while(cluster, status, _expects_image_from_peer, _PEER_SECONDS)
    failed = [host for host in status.hosts if host.state in ("failed", "starting")]
    if not failed and any(host.state == "running" for host in status.hosts):
        return status
    lines = [
        f"  {host.name}: {printable(host.message or host.state)}"
        for host in failed or status.hosts
    ]
    advice = f"See `docker service logs {PROXY_SERVICE}`, and --traefik for another source"
    if any(map(_lacks_image, failed)):
        advice = (
            "To pull Traefik with an admin's registry login, run `shoal registry login REGISTRY"
            " --username USER` and then `shoal ingress on`. Its flag --traefik chooses another"
            " source"
        )
    elif not failed:
        label = shlex.quote(status.spec.node_label)
        change = f"label NODE {label}" if status.spec.node_label else "activate NODE"
        advice = f"Run `shoal node {change}`"
    raise FailedPrecondition(
        "\n".join(("the ingress is on, but Traefik failed to start:", *lines, advice))
    )


async def _await_while(
    cluster: Cluster,
    status: IngressStatus,
    condition: Callable[[IngressStatus], bool],
    seconds: float,
) -> IngressStatus:
    deadline, pace = monotonic() + seconds, Pace()
    while condition(status) and monotonic() < deadline:
        await pace.pause()
        status = await cluster.ingress()
    return status


def _is_starting(status: IngressStatus) -> bool:
    return any(host.state == "starting" for host in status.hosts)


def _expects_image_from_peer(status: IngressStatus) -> bool:
    """Whether all failed nodes only lack an image that runs elsewhere. Peers need a digest."""
    failed = [host for host in status.hosts if host.state == "failed"]
    is_shared = "@" in status.image and any(host.state == "running" for host in status.hosts)
    return is_shared and bool(failed) and all(map(_lacks_image, failed))


def _lacks_image(host: IngressHost) -> bool:
    return parse_cause(host.message).kind in MISSING_IMAGES
