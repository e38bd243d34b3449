"""How the tasks of an app's service are known to other containers. Pure."""

from msgspec.structs import replace

from manager.view import View, adopted_volumes
from shoal.model.apps.versions import short_name
from shoal.model.assignment import NetworkService
from shoal.model.defaults import Mode, mode_of, replicas_of, update_rule
from shoal.model.objects import Network, Service
from shoal.model.states import UpdateOrder


def with_identity(
    view: View, service: Service, network: Network, listed: NetworkService
) -> NetworkService:
    """Add what a service of `shoal deploy` has beyond one of Swarm.

    Without further replicas, Compose's name of the first container is an alias, so that clients
    can cache its address.
    """
    spec = service.spec
    prefix = f"{listed.app}-{short_name(spec)}-"
    has_replicas = mode_of(spec) is Mode.REPLICATED and replicas_of(spec) > 1
    first = () if has_replicas else (f"{prefix}1",)
    return replace(
        listed,
        aliases=tuple(dict.fromkeys((*listed.aliases, *first))),
        container_prefix=prefix if has_replicas else "",
        is_single=network.spec.driver == "overlay" and _has_single_task(view, service),
    )


def _has_single_task(view: View, service: Service) -> bool:
    """Whether the service has at most one replica, which stops before its successor starts."""
    spec = service.spec
    if mode_of(spec) is not Mode.REPLICATED or replicas_of(spec) > 1:
        return False
    is_stop_first = update_rule(spec).order is UpdateOrder.STOP_FIRST
    return is_stop_first or adopted_volumes(view, service) is not None
