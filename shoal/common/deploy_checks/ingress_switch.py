"""Turns the ingress on, and waits until Traefik runs on its nodes."""

import shlex

from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.interfaces import Cluster
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.traefik_source import PROXY_SERVICE

_WAIT_SECONDS = 600.0


async def switch_on(cluster: Cluster, spec: IngressSpec) -> IngressStatus:
    """Turn the ingress on and wait for Traefik. On FailedPrecondition it stays on."""
    return await await_traefik(cluster, await cluster.turn_on_ingress(spec))


async def await_traefik(cluster: Cluster, status: IngressStatus) -> IngressStatus:
    """Wait until no Traefik is starting; raise FailedPrecondition if one has failed."""
    deadline, pace = monotonic() + _WAIT_SECONDS, Pace()
    while any(host.state == "starting" for host in status.hosts) and monotonic() < deadline:
        await pace.pause()
        status = await cluster.ingress()
    failed = [host for host in status.hosts if host.state in ("failed", "starting")]
    if not failed and any(host.state == "running" for host in status.hosts):
        return status
    lines = [f"  {host.name}: {host.message or host.state}" for host in failed or status.hosts]
    advice = f"See `docker service logs {PROXY_SERVICE}`, and --traefik for another source"
    if not failed:
        label = shlex.quote(status.spec.node_label)
        change = f"label NODE {label}" if status.spec.node_label else "activate NODE"
        advice = f"Run `shoal node {change}`"
    raise FailedPrecondition(
        "\n".join(("the ingress is on, but Traefik failed to start:", *lines, advice))
    )
