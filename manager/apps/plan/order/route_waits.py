"""Updates a service that gives up a route only after the route's new services work. Pure.

Only the old release may answer a route that waits, because the new one may rely on a login of
the service that takes the route. So the route has no backend if its holder is updated first.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.plan.canary.live_changes import with_dependencies
from manager.apps.plan.order.change import AppChange, Circumstances
from manager.apps.plan.order.conflicts import published_ports
from manager.apps.plan.order.early_requests import given_up_ports
from manager.apps.plan.steps import Action, ServiceStep
from shoal.model.defaults import image_of
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.sidecars import owner_names

Steps = Mapping[str, ServiceStep]


def with_route_waits(
    change: AppChange, known: Circumstances, planned: Steps
) -> dict[str, ServiceStep]:
    """Return the steps, in which each holder of a route waits for its takers if it can."""
    steps = dict(planned)
    for name, takers in () if known.stops_app else change.awaited_takers.items():
        holder = steps[name]
        written = [steps[taker] for taker in takers if steps[taker].action is not Action.KEEP]
        if any(_needs_update_of(change, taker, holder) for taker in written):
            continue
        freed = steps | {taker.spec.name: _without_wait(taker, name) for taker in written}
        if name not in with_dependencies(freed, (taker.spec.name for taker in written)):
            steps = freed | {name: _awaiting(holder, written)}
    return steps


def _needs_update_of(change: AppChange, taker: ServiceStep, holder: ServiceStep) -> bool:
    """Whether a taker may be unable to start beside the holder's old release."""
    name, old = holder.spec.name, holder.before.spec if holder.before else holder.spec
    if name in (*taker.order.providers, *owner_names(taker.spec)):
        return True
    if published_ports(old) & published_ports(taker.spec):
        return True
    if has_fixed_address(old) and has_fixed_address(taker.spec):
        return True
    called, ports = change.called_ports(taker, name), given_up_ports(change, holder)
    is_other_port = called and ports and called.isdisjoint(ports)
    if is_other_port and taker.spec.name in change.route_takers(holder):
        return True
    # A proxy only needs an answer. Another service may wait for a new image to migrate data.
    awaits_image = not called and image_of(old) != image_of(holder.spec)
    return any(
        wait.restart or (awaits_image and wait.condition is not Condition.STARTED)
        for wait in taker.depends_on
        if wait.service == name
    )


def _without_wait(step: ServiceStep, name: str) -> ServiceStep:
    return replace(step, depends_on=tuple(w for w in step.depends_on if w.service != name))


def _awaiting(holder: ServiceStep, takers: list[ServiceStep]) -> ServiceStep:
    names = [taker.spec.name for taker in takers]
    waits = (
        *(wait for wait in holder.depends_on if wait.service not in names),
        *(Dependency(service=name, condition=Condition.HEALTHY) for name in names),
    )
    providers = tuple(dict.fromkeys((*holder.order.providers, *names)))
    return replace(holder, depends_on=waits, order=replace(holder.order, providers=providers))
