"""What a deploy changes in production before its canaries are promoted. Pure."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppSpec
from manager.apps.plan.canary.eligibility import why_not_meant, why_not_suited
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.service_risks import adopted_paths
from manager.state.app_policies.roles import Kind, role
from manager.state.view import View, is_stopped
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_job
from shoal.model.volumes.data_mounts import Storage, data_mounts


def with_dependencies(
    steps: Mapping[str, ServiceStep],
    names: Iterable[str],
    lost: Callable[[ServiceStep], set[Storage]] = lambda step: step.lost_storage,
) -> set[str]:
    """Return these services and all that they depend on, or get data from."""
    found: set[str] = set()
    waiting = list(names)
    while waiting:
        if (name := waiting.pop()) not in found:
            found.add(name)
            waiting += [other.service for other in steps[name].depends_on]
            if needed := steps[name].new_storage:
                waiting += (n for n, s in steps.items() if not lost(s).isdisjoint(needed))
    return found


def needed_by_canaries(steps: Mapping[str, ServiceStep], guards: Iterable[str]) -> set[str]:
    """Return the jobs and backends of these services, and the dropped ones in their way."""
    needs = [wait.service for name in guards for wait in steps[name].depends_on]
    needs += (name for name, step in steps.items() if step.order.precedes_canaries)
    return with_dependencies(steps, needs)


def split_by_canaries(
    steps: Mapping[str, ServiceStep], guards: Collection[str], *, is_hold: bool
) -> tuple[set[str], set[str]]:
    """Return the steps that the canaries of `guards` need, and those that wait for them all.

    The services of a hold are promoted together, so none of them goes before another.
    """
    if not guards:
        return set(), set()
    needed = needed_by_canaries(steps, guards)
    if is_hold:
        return needed.difference(guards), {*guards, *_deferred(steps, needed.union(guards))}
    changed = {name for name, step in steps.items() if step.action is not Action.KEEP}
    return needed, changed - needed


def _deferred(steps: Mapping[str, ServiceStep], needed: set[str]) -> set[str]:
    """Return the services that wait for a hold's promotion, so that an abort leaves them alone.

    A new service does not wait, unless it takes over the data of one that does.
    """
    taken = {storage for name in needed for storage in steps[name].new_storage}
    deferred = {
        name
        for name, step in steps.items()
        if name not in needed and step.action not in (Action.CREATE, Action.KEEP)
        if step.action is not Action.REMOVE or taken.isdisjoint(data_mounts(step.spec).values())
    }
    kept = {
        storage
        for name in deferred
        if (before := steps[name].before) is not None
        for storage in data_mounts(before.spec).values()
    }
    return deferred | {
        name
        for name, step in steps.items()
        if name not in needed and not kept.isdisjoint(step.new_storage)
    }


def is_undone_by_abort(view: View, step: ServiceStep) -> bool:
    """Whether a dependency's step is safe to undo.

    An old job would run again, and an old image may not read the data of a newer one.
    A mere scale or restart stays too.
    """
    if step.action is not Action.UPDATE or step.before is None or is_job(step.spec):
        return False
    if step.order.is_final or role(view, step.before).kind is Kind.PROBABLE_JOB:
        return False
    before = step.before.spec  # before its build, an updated service has an equal spec
    if before != step.spec and is_same_spec(before, step.spec):
        return False
    adopted = adopted_paths(view, step.before)
    return not (data_mounts(step.before.spec, adopted) or data_mounts(step.spec))


def hold_risks(
    view: View, planned: Iterable[ServiceStep], held: Collection[str]
) -> Iterator[RiskyChange]:
    """Yield a risk for each step that does not wait for the promotion of `held`."""
    steps = {step.spec.name: step for step in planned}
    needed_by = {
        name: short_name(steps[holder].spec)
        for holder in sorted(held)
        for name in with_dependencies(steps, [holder])
    }
    _, waiting = split_by_canaries(steps, held, is_hold=True)
    for name, step in steps.items() if held else ():
        awaited = {name} if name in needed_by else with_dependencies(steps, [name])
        if waiting.isdisjoint(awaited) and (effect := _effect(view, step)):
            why = f", because {needed_by[name]} depends on it" if name in needed_by else ""
            undo = "rolls it back" if is_undone_by_abort(view, step) else "does not undo that"
            text = (
                f"{effect} before `shoal promote`{why}. `shoal abort` {undo}. To keep"
                " production as it is, leave this change out of the deploy"
            )
            yield service_risk(RiskKind.LIVE_BEFORE_PROMOTION, step.spec, text)


def risks_before_build(
    view: View, planned: Iterable[ServiceStep], app: AppSpec
) -> Iterator[RiskyChange]:
    """Return the risks of a hold, assuming that each build gives a new image."""
    unbuilt = {service.spec.name for service in app.services.values() if service.awaits_build}
    steps, held = [], []
    for step in planned:
        stays = step.action in (Action.KEEP, Action.UPDATE)
        if stays and step.before is not None and step.spec.name in unbuilt:
            steps.append(replace(step, action=Action.UPDATE))
            why_not = why_not_suited(view, step.spec, step.before)
        else:
            steps.append(step)
            why_not = why_not_meant(view, step)
        if not why_not:
            held.append(step.spec.name)
    return hold_risks(view, steps, held)


def _effect(view: View, step: ServiceStep) -> str:
    if step.action is Action.REMOVE:
        return "it is removed from production"
    if step.before is None or is_stopped(view, step.before):
        return "it starts in production"
    return "" if step.action is Action.KEEP else "any new version of it runs in production"
