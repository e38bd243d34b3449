"""Recognizes a service's only replica that has no clients, such as a scheduler. Pure.

No client needs its old task while the new one starts, and two of them would do the same work
twice. So it stops first, as under Compose. The stored order stays start-first, because only a
running task shows whether the program listens, and whether anything connects to it.
"""

from manager.state.app_policies.roles import is_reachable, seen_ports
from manager.state.sidecars import shares_namespaces
from manager.state.view import View
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.defaults import Mode, default_update_config, mode_of
from shoal.model.objects import Service
from shoal.model.shoal_labels import OVERLAP, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import FailureAction, UpdateOrder

DEFAULT_ROLLBACK = default_update_config(UpdateOrder.START_FIRST, FailureAction.PAUSE)
_DEFAULT_UPDATES = tuple(
    default_update_config(UpdateOrder.START_FIRST, action)
    for action in (FailureAction.ROLLBACK, FailureAction.CONTINUE)
)


def may_be_lone_worker(spec: ServiceSpec) -> bool:
    """Whether a spec has one replica without a route, and the default start-first order."""
    return (
        spec.update_config in _DEFAULT_UPDATES
        and spec.rollback_config == DEFAULT_ROLLBACK
        and mode_of(spec) is Mode.REPLICATED
        and most_replicas(spec) == 1
        and not is_on(spec.labels, OVERLAP)
        and not is_reachable(spec)
    )


def is_lone_worker(view: View, service: Service) -> bool:
    """Whether an update or a move stops the service's task before it starts the next one."""
    seen = seen_ports(view, service)
    return (
        seen is not None
        and (seen.is_silent or seen.is_unused)
        and may_be_lone_worker(service.spec)
        and not shares_namespaces(view, service.spec)
    )


def may_be_unused(view: View, service: Service) -> bool:
    """Whether the service listens, and its order depends on whether it gets a first client."""
    seen = seen_ports(view, service)
    return (
        seen is not None
        and seen.listens_since is not None
        and not seen.has_clients
        and may_be_lone_worker(service.spec)
        and not shares_namespaces(view, service.spec)
    )
