"""Finds the services without a canary that a rollout has left answering only with errors.

They are rolled back, as a failed canary would have left them. The search runs once all steps
are done, because a site may need a backend or a migration that the same rollout brings.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.agents.tag_lookups import TagQueries, shows_private_image
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.canary.standing import canary_of
from manager.apps.rollout.expected_urls import expected_of
from manager.apps.rollout.states import Rollout, States
from manager.apps.verdict.blame import blaming
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.tasks.slots import has_same_tasks
from manager.orchestration.updates.rollback_target import fallback_spec
from manager.state.app_policies.begun_migrations import forbids_rollback
from manager.state.view import View, adopted_volumes
from shoal.common.aio.concurrent import alongside, run_all, run_by_key
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.answers import (
    Expected,
    broken_probes,
    error_message,
    failed_probes,
)
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL
from shoal.model.api.routes.shoal_routes import MOUNTED_DATABASES
from shoal.model.canary.records import CanaryPhase
from shoal.model.defaults import image_content, image_of, update_rule, written_mounts
from shoal.model.errors import ClusterError
from shoal.model.formats.image_reference import parse_reference
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout, OwedUrls, Phase, StepState, Trouble
from shoal.model.states import FailureAction
from shoal.model.volumes.database_mounts import database_mounts

ERROR_SECONDS = 2.0
"""How long all probes of a URL must fail. A canary's probes take as long to convict it."""
_SILENT_SECONDS = 10.0
"""How long to wait for a first response. After that, the response check decides."""
_PAUSE_SECONDS = 0.5
_SEARCH_SECONDS = 10.0
_QUIET_SECONDS = 3.0
"""When the search is named. The service's line has given no reason for up to 5 s before it."""


async def with_rollbacks(
    operations: ClusterOperations,
    ask_agent: AskAgent,
    rollout: Rollout,
    states: States,
    note: Callable[[str], Awaitable[object]],
) -> States:
    """Return the states of a rollout that is done, with each broken site to be rolled back.

    The progress lines do not change meanwhile, so `note` gets a notice for each slow search.
    """
    view, stored = operations.memory, rollout.stored
    if stored is None or stored.is_rollback:
        return states
    # A URL that an earlier change has broken would not work after this rollback either.
    expected = expected_of(view, replace(stored, owed=OwedUrls()), states.timers)

    async def name_wait(key: str) -> None:
        await asyncio.sleep(_QUIET_SECONDS)
        await note(f"service {key} has started, and the deploy waits for a check of its URLs")

    async def find(service: Service) -> Trouble | None:
        async with alongside(name_wait(stored.services[service.spec.name].key)):
            return await _harm(operations, ask_agent, stored, expected, service)

    harms = await run_by_key(
        (name, find(service))
        for name, step in rollout.steps.items()
        if states.services[name].phase is Phase.SUCCEEDED
        if (service := view.service_named(name)) is not None
        if not expected.urls.isdisjoint(urls_of(service.spec))
        if _may_go_back(view, stored, step, service)
    )
    services, timers = dict(states.services), dict(states.timers.services)
    for name, harm in harms.items():
        if harm is not None:
            services[name] = StepState(
                phase=Phase.WATCHING, state="Rolling back", detail=harm.message
            )
            timers[name] = replace(timers[name], errors=harm)
    return replace(
        states,
        services=services,
        timers=replace(states.timers, services=timers),
        is_done=not any(harms.values()),
    )


def _may_go_back(view: View, rollout: AppRollout, step: ServiceStep, service: Service) -> bool:
    """Whether the spec that worked still can, as far as the specs and the plan show."""
    canary = canary_of(view, rollout.uid, step)
    if canary is not None and canary.phase is not CanaryPhase.SKIPPED:
        return False
    old, order = fallback_spec(view, service), step.order
    if step.action is not Action.UPDATE or old is None or has_same_tasks(old, service.spec):
        return False
    has_lost_something = order.is_client or order.is_final or order.kept or step.lost_storage
    return (
        has_same_tasks(service.spec, step.spec)
        and update_rule(service.spec).failure_action is FailureAction.ROLLBACK
        and not (has_lost_something or order.added_sidecars)
        and set(urls_of(old)) <= set(urls_of(service.spec))
        and not database_mounts(service.spec)
        and not forbids_rollback(view, service)
    )


async def _harm(
    operations: ClusterOperations,
    ask_agent: AskAgent,
    rollout: AppRollout,
    expected: Expected,
    service: Service,
) -> Trouble | None:
    view = operations.memory
    tasks = readiness_of(view, service).running
    message = await _lasting_errors(operations, expected, service) if tasks else ""
    if not message:
        return None
    tags, nodes = TagQueries(ask_agent, operations.me), NodeQueries(ask_agent, _SEARCH_SECONDS)
    with acting_as(SHOAL):  # a deployer's rollout needs the answers too
        if await _has_new_foreign_image(view, tags, rollout, service):
            return None
        if await _may_have_database(view, nodes, service, tasks):
            return None
    return blaming(view, tasks[0], message)


async def _has_new_foreign_image(
    view: View, tags: TagQueries, rollout: AppRollout, service: Service
) -> bool:
    """Whether the image is new, and not known to be the owner's: built, loaded or private.

    Someone else's new image may have upgraded any file in its volumes.
    """
    old, image = fallback_spec(view, service), image_of(service.spec)
    is_unchanged = old is not None and image_content(old) == image_content(service.spec)
    if is_unchanged or rollout.services[service.spec.name].is_built:
        return False
    try:
        return not (await tags.present_to_anyone(image)).is_local
    except ClusterError as error:
        return not shows_private_image(error, parse_reference(image))


async def _lasting_errors(
    operations: ClusterOperations, expected: Expected, service: Service
) -> str:
    """Probe a service until it works, or has failed for long enough; then say how it fails."""
    began, failing_since = monotonic(), None
    while True:
        probes = await operations.probe_service(service)
        now = monotonic()
        if errors := broken_probes(probes, expected):
            failing_since = now if failing_since is None else failing_since
            if now - failing_since >= ERROR_SECONDS:
                return error_message(errors, expected)
        elif failed_probes(probes) and now - began < _SILENT_SECONDS:
            failing_since = None
        else:
            return ""
        await asyncio.sleep(_PAUSE_SECONDS)


async def _may_have_database(
    view: View, queries: NodeQueries, service: Service, tasks: Sequence[Task]
) -> bool:
    """Whether a task's node finds a database in its volumes, such as SQLite, or cannot tell."""
    if not written_mounts(service.spec) and adopted_volumes(view, service) is None:
        return False

    async def databases_of(task: Task) -> list[str] | None:
        if task.node_id is None or task.status.container is None:
            return None
        path = MOUNTED_DATABASES.path(id=task.status.container.container_id)
        return await queries.read_or_none(task.node_id, path, list[str])

    answers = await run_all(map(databases_of, tasks))
    return any(answer is None or answer for answer in answers)
