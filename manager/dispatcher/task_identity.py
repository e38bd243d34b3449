"""How the tasks of an app's service are known to other containers. Pure."""

from manager.view import View, adopted_volumes
from shoal.model.defaults import Mode, mode_of, replicas_of, update_rule
from shoal.model.objects import Service
from shoal.model.states import UpdateOrder


def has_single_task(view: View, service: Service) -> bool:
    """Whether the service has at most one replica, which stops before its successor starts."""
    spec = service.spec
    if mode_of(spec) is not Mode.REPLICATED or replicas_of(spec) > 1:
        return False
    is_stop_first = update_rule(spec).order is UpdateOrder.STOP_FIRST
    return is_stop_first or adopted_volumes(view, service) is not None
