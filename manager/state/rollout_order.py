"""Reads a service's place in the order of its app's running rollout. Pure."""

from collections.abc import Mapping
from typing import NamedTuple

from manager.state.view import View
from shoal.model.apps.change_order import RolloutOrder, StepOrder
from shoal.model.apps.versions import app_of
from shoal.model.defaults import update_rule, written_mounts
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateOrder

_NO_ORDER = StepOrder()


class RunningOrder(NamedTuple):
    """A running rollout, and the orders of its services by their full names."""

    rollout: AppRollout
    orders: Mapping[str, StepOrder]


def running_order(view: View, app: str) -> RunningOrder | None:
    """Return None unless the app has a running rollout with a record of its order."""
    if not app or (record := view.keyed(RolloutOrder, app)) is None:
        return None
    # COMPAT(stored 0.6): A leader before 0.7 ended a rollout without deleting the record.
    rollout = view.keyed(AppRollout, app)
    if rollout is None or not rollout.is_running or rollout.uid != record.rollout:
        return None
    return RunningOrder(rollout, record.services)


def order_of(view: View, name: str) -> StepOrder:
    """Return the order of the service with this name; the defaults if no rollout has one."""
    service = view.service_named(name)
    app = app_of(service.spec.labels) if service is not None else ""
    running = running_order(view, app)
    return running.orders.get(name, _NO_ORDER) if running is not None else _NO_ORDER


def is_stateless(spec: ServiceSpec) -> bool:
    """Whether the spec is start-first, and its tasks write to no volume or host path."""
    return update_rule(spec).order is UpdateOrder.START_FIRST and not written_mounts(spec)


def replaces_stateless(view: View, service: Service, slot: int, node: str) -> bool:
    """Whether a slot's task with the service's first volume may start beside the old one."""
    if not order_of(view, service.spec.name).starts_first:
        return False
    old = [
        task
        for task in view.tasks_of_service(service.id)
        if task.slot == slot and node in ("", task.node_id)
        if task.wanted and not task.ended and task.spec_version < service.spec_version
    ]
    return bool(old) and all(is_stateless(task.service_spec) for task in old)
