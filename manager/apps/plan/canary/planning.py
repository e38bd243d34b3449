"""Plans a deploy's canaries, and refuses a hold that cannot run before anything is written."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from functools import partial

from msgspec.structs import replace

from manager.apps.api_views.canaries import canaries_of, ended_hold_notices, uncounted_nodes
from manager.apps.intents.kinds import Fix
from manager.apps.plan.canary.candidate import candidate_spec
from manager.apps.plan.canary.eligibility import (
    lasting_obstacle,
    obstacle,
    why_canary_is_missing,
    why_not_meant,
)
from manager.apps.plan.canary.live_changes import (
    hold_risks,
    risks_before_build,
    split_by_canaries,
)
from manager.apps.plan.dry_run import Simulation
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.view import View, is_stopped
from manager.store.tables import Tables
from shoal.common.clock import monotonic
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.apps.versions import short_name
from shoal.model.canary.records import Canary
from shoal.model.canary.settings import MAX_SHARE, Judged, canary_settings
from shoal.model.changes import Create, Delete
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import first_names
from shoal.model.ids import IdSource, ServiceID
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.states import TaskState
from shoal.model.traffic import Traffic, Watched

_ADVICE = "deploy without holding a canary or a preview"
_REPLACE_TRAEFIK = f"`docker service update --force {PROXY_SERVICE}`"
_COUNTER_SECONDS = 2.0
_NAMED = 5


def with_guards(view: View, target: Target, plan: DeployPlan) -> DeployPlan:
    """Return the plan with the services whose automatic canaries guard its other steps."""
    if not _has_automatic_canaries(target) or target.intent.swap is not None:
        return plan
    guards = (
        step.spec.name
        for step in filter(_is_judged, plan.services)
        if step.before is not None and not why_not_meant(view, step)
        if not is_stopped(view, step.before)
        if not lasting_obstacle(view, step.spec, step.before, plan.version)
    )
    return replace(plan, guards=frozenset(guards))


def _has_automatic_canaries(target: Target) -> bool:
    options = target.intent.canary
    is_rollback = (
        target.intent.is_rollback if isinstance(target.intent, Fix) else target.restores
    )
    return not (is_rollback or options.skip or options.holds)


async def with_canaries(
    view: Tables,
    target: Target,
    plan: DeployPlan,
    operations: ClusterOperations,
    now: datetime,
) -> DeployPlan:
    """Return the plan with the services that hold, and with what to tell of canaries."""
    options = target.intent.canary
    _check_options(options)
    notices = (*_ended_hold(view, plan, options), *_created_without_canary(view, target, plan))
    plan = replace(plan, notices=(*plan.notices, *notices))
    if target.restores or not options.holds:
        return plan
    what = "a preview" if options.preview else f"a canary with {options.share}% of the visitors"
    if target.deploy and target.deploy.is_unbuilt:
        detail = f"which services get {what} is known only after the build"
        risks = (*plan.risks, *risks_before_build(view, plan.services, target.app))
        return replace(plan, details=(*plan.details, detail), risks=risks)
    held = _held_steps(view, plan)
    await asyncio.to_thread(_check_room, view, plan, held, options, now, operations.ids)
    judged = [step.spec.name for step, _ in held if _is_judged(step)]
    if judged and not options.preview:
        await _check_counters(
            view, partial(operations.read_traffic, Watched(service=judged[0]))
        )
    details = (f"service {short_name(step.spec)} gets {what}" for step, _ in held)
    names = frozenset(step.spec.name for step, _ in held)
    risks = (*plan.risks, *hold_risks(view, plan.services, names))
    return replace(plan, held=names, details=(*plan.details, *details), risks=risks)


def _ended_hold(view: View, plan: DeployPlan, options: CanaryOptions) -> Iterator[str]:
    """Yield a notice if the plan takes the place of a version that waits for its promotion."""
    hold = view.keyed(AppRollout, plan.version.app)
    if hold is None or not (hold.is_running and hold.canary.holds and plan.services):
        return
    canaries = canaries_of(view, hold.app, hold.uid)
    is_repeated = (hold.app_version, hold.canary) == (plan.version.number, options)
    if not is_repeated:
        yield from ended_hold_notices(view, (service for _, service in canaries))


def _created_without_canary(view: View, target: Target, plan: DeployPlan) -> Iterator[str]:
    """Yield a notice for each created service that replaces one, which only the plan sees."""
    if target.restores or target.intent.canary.skip:
        return
    for step in filter(_is_judged, plan.services):
        if step.action is not Action.UPDATE and (why := why_canary_is_missing(view, step)):
            yield f"service {short_name(step.spec)} gets no canary: {why}"


def _is_judged(step: ServiceStep) -> bool:
    return canary_settings(step.spec.labels).judge is not Judged.OFF


async def _check_counters(view: View, read: Callable[[], Traffic]) -> None:
    """Refuse a share that the judge could not watch. A silent node does not refuse it."""
    deadline = monotonic() + _COUNTER_SECONDS
    while read().silent and monotonic() < deadline:  # noqa: ASYNC110 - reports are no events
        await asyncio.sleep(0.1)
    if names := uncounted_nodes(view, replace(read(), silent=())):
        raise FailedPrecondition(
            f"Traefik on {', '.join(names)} does not count the requests of each version, so"
            " nothing would roll a bad one back. If it was started before Shoal's upgrade, run"
            f" {_REPLACE_TRAEFIK}; if the ingress has its own"
            " --metrics arguments, remove them, or use x-shoal-release: {judge: off}"
        )


def _check_options(options: CanaryOptions) -> None:
    """Refuse options that contradict each other, and a share out of range."""
    if options.skip + options.preview + (options.share is not None) > 1:
        raise InvalidArgument("Canary: set only one of Skip, Share and Preview", field="Canary")
    if options.share is not None and not 1 <= options.share <= MAX_SHARE:
        raise InvalidArgument(
            f"Canary.Share: give a percentage from 1 to {MAX_SHARE}, not {options.share}",
            field="Canary.Share",
        )


def automatic_notices(view: View, target: Target, plan: DeployPlan) -> list[str]:
    """Return for a dry run which services get an automatic canary, as `gate` would decide."""
    if not _has_automatic_canaries(target):
        return []
    notices = []
    updates = (step for step in plan.services if step.action is Action.UPDATE)
    for step in filter(_is_judged, updates):
        why = why_canary_is_missing(view, step)
        if not why:
            if step.before is None or why_not_meant(view, step):
                continue
            why = obstacle(view, step.spec, step.before, plan.version)
        outcome = f"no canary: {why}" if why else "a canary before its update"
        notices.append(f"service {short_name(step.spec)} gets {outcome}")
    return [*notices, *_waiting_notices(plan)]


def _waiting_notices(plan: DeployPlan) -> Iterator[str]:
    steps = {step.spec.name: step for step in plan.services}
    needed, late = split_by_canaries(steps, plan.guards, is_hold=False)
    changed = [name for name, step in steps.items() if step.action is not Action.KEEP]
    groups = {
        "deployed first, because a canary needs it": needed,
        "changed only after all canaries have passed": late - plan.guards,
    }
    for what, names in groups.items():
        if keys := [short_name(steps[name].spec) for name in changed if name in names]:
            yield f"{what}: {first_names(keys, _NAMED)}"


def _held_steps(view: View, plan: DeployPlan) -> list[tuple[ServiceStep, Service]]:
    """Return the steps that hold with their services, or raise with the reasons."""
    steps = plan.services
    held = [(s, s.before) for s in steps if s.before is not None and not why_not_meant(view, s)]
    reasons = [(step, obstacle(view, step.spec, old, plan.version)) for step, old in held]
    if not held:
        changed = (step for step in steps if step.action not in (Action.KEEP, Action.REMOVE))
        reasons = [(step, why_not_meant(view, step)) for step in changed]
    if refusals := [
        f"service {short_name(step.spec)} cannot have a canary, because {why}: {_ADVICE}"
        for step, why in reasons
        if why
    ]:
        raise InvalidArgument.listing(refusals)
    if not held:
        raise FailedPrecondition("no service has a new version, so there is nothing to hold")
    return held


def _check_room(
    view: Tables,
    plan: DeployPlan,
    held: Sequence[tuple[ServiceStep, Service]],
    options: CanaryOptions,
    now: datetime,
    ids: IdSource,
) -> None:
    """Schedule the candidates on a copy of the cluster, beside the old tasks."""
    candidates = {}
    for step, service in held:
        identity = ServiceID(ids.new())
        spec = candidate_spec(view, service, step.spec, options, identity)
        candidates[short_name(step.spec)] = Service(id=identity, spec=spec, created_at=now)
    simulation = Simulation(view, now, ids)
    simulation.run(
        [
            *_superseded_candidates(view, plan.version.app),
            *plan.placement_changes,
            *(change for change in plan.all_changes if not isinstance(change.object, Service)),
            *map(Create, candidates.values()),
        ]
    )
    for name, candidate in candidates.items():
        task = readiness_of(simulation.view, candidate).blocked
        if task is not None and task.status.state <= TaskState.PENDING:
            raise FailedPrecondition(
                f"service {name} has no room for a new version beside the old one"
                f" ({task.status.err}): make room, or {_ADVICE}"
            )


def _superseded_candidates(view: View, app: str) -> list[Delete]:
    """Return the removals of the candidates that a new deploy of the app supersedes."""
    canaries = (canary for canary in view.all_keyed(Canary) if canary.app == app)
    return [Delete(service) for c in canaries if (service := view.service(c.candidate))]
