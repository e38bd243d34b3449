"""Finds what would keep a service with `min: 0` from waking. Pure."""

from shoal.model.defaults import endpoint_of, is_on_host_network
from shoal.model.ingress.routes import routes_of
from shoal.model.run_options import address_ports
from shoal.model.spec.service import ServiceSpec

ONLY_REQUESTS = "with min: 0, only a request through the ingress wakes the service"


def obstacle_to_sleep(spec: ServiceSpec) -> str:
    """Return why the service cannot scale to zero, and what to do; "" if it can."""
    if not routes_of(spec).reach_own_tasks:
        return f"{ONLY_REQUESTS}, and it has no route: give it a domain, or set min to 1"
    if endpoint_of(spec).ports or address_ports(spec.labels):
        return (
            f"{ONLY_REQUESTS}, so its published ports would refuse connections: remove them,"
            " or set min to 1"
        )
    if is_on_host_network(spec.task_template):
        return (
            f"{ONLY_REQUESTS}, so its ports on the host's network would refuse connections:"
            " use another network, or set min to 1"
        )
    return ""
