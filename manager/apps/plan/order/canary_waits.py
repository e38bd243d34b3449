"""Makes an automatic canary wait for the changed backends and migrations that it needs. Pure.

A rollout writes nothing else until its canaries have passed, so a backend that is missing here
keeps its old version during the canary.
"""

from collections.abc import Container, Iterator, Mapping
from functools import cache
from itertools import islice

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.plan.canary.live_changes import with_dependencies
from manager.apps.plan.order.additions import MAX_PROVIDERS
from manager.apps.plan.order.change import AppChange, Circumstances
from manager.apps.plan.order.conflicts import published_ports
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.spec_entries import container_of
from manager.state.app_policies.roles import Kind, is_named_like_job, is_reachable, role
from shoal.model.apps.one_shot import may_run_once
from shoal.model.defaults import is_job, job_schedule, restart_rule
from shoal.model.sidecars import owner_names
from shoal.model.states import RestartCondition


def with_canary_waits(
    change: AppChange, known: Circumstances, planned: Mapping[str, ServiceStep]
) -> dict[str, ServiceStep]:
    """Return the steps, in which each service with a canary depends on what it needs."""
    steps, calls = dict(planned), _Calls(change, known, planned)
    for name in sorted(known.guards):
        for wait in islice(calls.waits_of(name), MAX_PROVIDERS):
            if name not in with_dependencies(steps, [wait.service]):
                steps[name] = _awaiting(steps[name], wait, known.guards)
    return steps


def unchanged_originals(change: AppChange) -> dict[str, ServiceStep]:
    """By added service, a kept service or an orphan with the same program and command."""
    added = [step for step in change.steps.values() if step.is_added]
    unchanged = [
        ServiceStep(action=Action.KEEP, spec=service.spec, before=service)
        for service in change.view.services_of_app(change.app)
        if (step := change.steps.get(service.spec.name)) is None or step.action is Action.KEEP
    ]
    return {
        new.spec.name: old
        for new in added
        for old in unchanged
        if new.has_program_of(old) and _command_of(new) == _command_of(old)
    }


def _command_of(step: ServiceStep) -> tuple[str, ...]:
    container = container_of(step.spec)
    return (*container.command, *container.args)


def _awaiting(step: ServiceStep, added: Dependency, guards: Container[str]) -> ServiceStep:
    """A backend must be ready. One with a canary must have finished its update too."""
    backend, waits = added.service, {wait.service: wait for wait in step.depends_on}
    wait = waits.get(backend, added)
    if wait.condition is Condition.STARTED:
        wait = replace(wait, condition=Condition.HEALTHY)
    providers = (*step.order.providers, *([backend] if backend in guards else []))
    return replace(
        step,
        depends_on=tuple((waits | {backend: wait}).values()),
        order=replace(step.order, providers=tuple(dict.fromkeys(providers))),
    )


class _Calls:
    """Who needs whom in the new version."""

    def __init__(
        self, change: AppChange, known: Circumstances, steps: Mapping[str, ServiceStep]
    ) -> None:
        self._change, self._guards, self._steps = change, known.guards, steps
        self._needs = cache(self._find_needs)
        self._reached = cache(self._find_reached)
        unknown = steps.keys() - known.built - known.new_workers if known.guards else set()
        self._unnamed = sorted(filter(self._may_be_new_backend, unknown))
        self._jobs = sorted(filter(self._runs_once_now, steps if known.guards else ()))

    def waits_of(self, guard: str) -> Iterator[Dependency]:
        """Yield a wait for each migration and changed server that a canary needs, or may need.

        Two canaries that only name each other, as through a shared `env_file`, run together.
        """
        declared, reached = with_dependencies(self._steps, [guard]), self._reached(guard)
        for job in self._jobs:
            if job not in declared and self._may_migrate_for(guard, self._steps[job]):
                yield Dependency(service=job, condition=Condition.COMPLETED)
        for name in dict.fromkeys((*sorted(reached), *self._unnamed)):
            step = self._steps[name]
            if step.action is Action.KEEP or step.is_dropped or is_job(step.spec):
                continue
            if name in declared or name not in self._guards or guard not in self._reached(name):
                condition = Condition.HEALTHY
                yield Dependency(service=name, condition=condition, required=name in reached)

    def _runs_once_now(self, name: str) -> bool:
        """Whether the deploy runs a job, or a probable one, that waits for no canary."""
        step = self._steps[name]
        spec = step.spec
        if step.action is Action.KEEP or step.is_dropped or job_schedule(spec):
            return False
        if is_job(spec):
            ends = True
        elif step.before is not None:
            ends = role(self._change.view, step.before).kind is Kind.PROBABLE_JOB
        else:
            may_end = (
                may_run_once(spec) or restart_rule(spec).condition is RestartCondition.NONE
            )
            ends = may_end and is_named_like_job(spec) and not is_reachable(spec)
        return ends and self._guards.isdisjoint(with_dependencies(self._steps, [name]))

    def _may_migrate_for(self, guard: str, job: ServiceStep) -> bool:
        """Whether a job may prepare the data of a service that does not wait for it.

        A job that calls no service may use a database outside the app.
        """
        callees = self._change.new_callees(job)
        shares_backend = not callees.isdisjoint(self._reached(guard))
        if is_named_like_job(job.spec):
            return shares_backend or not callees or job.has_program_of(self._steps[guard])
        return shares_backend and guard not in callees

    def _find_reached(self, guard: str) -> set[str]:
        """Follow the calls, but not through a client, nor through another canary.

        A backend that waits to give the canary's service a route cannot go first. Its own
        backends can.
        """
        found, seen, waiting = set[str](), set[str](), list(self._needs(guard))
        while waiting:
            if (name := waiting.pop()) in seen:
                continue
            seen.add(name)
            if guard not in with_dependencies(self._steps, [name]):
                found.add(name)
                waiting += self._needs(name) if name not in self._guards else ()
            elif guard not in with_dependencies(self._change.steps, [name]):
                takers = self._change.awaited_takers.get(name, ())
                if guard in takers:
                    waiting += (other for other in self._needs(name) if other not in takers)
        return found

    def _find_needs(self, name: str) -> list[str]:
        """Return a service's dependencies, givers and sidecars, and the servers it names."""
        step = self._steps[name]
        declared = self._change.steps[name].depends_on  # a route's move may have turned one
        awaited = {wait.service for wait in (*step.depends_on, *declared)}
        if name not in self._guards:  # a candidate has neither ports nor names
            awaited.update(self._givers(step))
        callees = self._change.new_callees(step)
        return [
            other
            for other, own in self._steps.items()
            if other in awaited
            or (other in callees and not is_job(own.spec))
            or name in owner_names(own.spec)
        ]

    def _givers(self, backend: ServiceStep) -> Iterator[str]:
        """Yield the services that have a published port or a DNS name which a backend gets."""
        ports = published_ports(backend.spec)
        for name, step in self._steps.items() if backend.action is not Action.KEEP else ():
            if step.before is None or step.action is Action.KEEP:
                continue
            old = step.before.spec
            if ports & published_ports(old) or self._change.taken_names(old, backend):
                yield name

    def _may_be_new_backend(self, name: str) -> bool:
        """Whether an added service looks like a cache, whose name may be only in an image.

        A worker calls another service, or runs a program that the deploy changes elsewhere too.
        """
        step = self._steps[name]
        if not step.is_added or is_job(step.spec) or is_reachable(step.spec):
            return False
        changed = (s for s in self._steps.values() if s.action is not Action.KEEP)
        return not self._change.new_callees(step) and not any(
            other is not step and other.has_program_of(step) for other in changed
        )
