"""Plans which finished jobs run again, because a command replaces their dependencies. Pure."""

import shlex
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property

from manager.apps.compose.app_spec import AppService, Dependency, in_order
from manager.apps.desired_state.app_state import AppState
from manager.apps.intents.kinds import Scale
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.services.service_specs import as_one_off, named
from manager.orchestration.tasks.readiness import finished_run
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.lifecycle.dependencies import all_dependencies
from manager.state.lifecycle.ended_services import starts_with_deploy
from manager.state.lifecycle.job_reruns import has_missed_replacement, why_not_again
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_job, update_rule
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import FailureAction

_NAMED = 5

NeedsAdmin = Callable[[ServiceSpec], bool]
"""Whether the command would be refused if it changed the service."""


class Reruns:
    """`draft` and `steps` grow as the planner goes through the services, dependencies first."""

    def __init__(
        self,
        view: View,
        draft: View,
        state: AppState,
        target: Target,
        steps: Mapping[str, ServiceStep],
        needs_admin: NeedsAdmin,
    ) -> None:
        self._view = view
        self._draft = draft
        self._versions = state.history.versions
        self._target = target
        self._steps = steps
        self._needs_admin = needs_admin

    def is_due(self, name: str) -> bool:
        """Whether a job runs again, even if it is unchanged."""
        if (job := self._jobs.get(name)) is None:
            return False
        is_replaced = bool(self._replaced(name))
        if name in self._asked_for:
            runs, others = finished_run(self._view, job), self._services_under(name)
            return is_replaced or has_missed_replacement(self._view, job, runs, others)
        return is_replaced and not self._why_not(job)

    def uncovered(self) -> Iterator[AppService]:
        """Yield the due jobs that the command does not cover. Plan each before the next."""
        for name, job in self._jobs.items():
            if name not in self._steps and self.is_due(name):
                waits = (wait for wait in self._waits[name] if wait.service in self._steps)
                yield AppService(spec=named(self._view, [job.spec])[0], depends_on=tuple(waits))

    def depends_on(self, service: AppService) -> tuple[Dependency, ...]:
        """Return the service's dependencies; a due job waits for all that are replaced."""
        name, own = service.spec.name, service.depends_on
        replaced = self._replaced(name) if self.is_due(name) else []
        known = {wait.service for wait in own}
        return *own, *(Dependency(service=other) for other in replaced if other not in known)

    def notices(self) -> Iterator[str]:
        """Yield which jobs run again, which do not, and how to run those."""
        for name, job in self._jobs.items():
            key, step = short_name(job.spec), self._steps.get(name)
            replaced = [short_name(self._steps[other].spec) for other in self._replaced(name)]
            cause = f"this replaces {first_names(replaced, _NAMED)}"
            if step and not has_same_tasks(job.spec, step.spec):
                continue
            if self.is_due(name):
                earlier = "a dependency has got a new task since its last run"
                yield f"job {key} runs again, because {cause if replaced else earlier}"
            elif replaced and not (step and _replaces(step)):
                yield (
                    f"job {key} does not run again, although {cause}: {self._why_not(job)}."
                    f" If it is needed, run `{self._run_command(key)}`"
                )
        if keys := self._idle_jobs():
            yield (
                f"a deploy repeats no unchanged job: {first_names(keys, _NAMED)}. If that is"
                f" needed, run `{self._run_command(keys[0])}`"
                + (", and likewise for the others" if keys[1:] else "")
            )

    def _run_command(self, key: str) -> str:
        return f"shoal run {shlex.quote(f'{self._target.app.name}/{key}')}"

    def _idle_jobs(self) -> list[str]:
        """Return the finished jobs that Compose would run, and that have no other notice."""
        return sorted(
            short_name(job.spec)
            for name, job in (self._jobs.items() if self._target.deploy else ())
            if name in self._steps and self._steps[name].action is Action.KEEP
            if not (self._replaced(name) or is_stopped(self._view, job))
            if not starts_with_deploy(self._view, job, finished_run(self._view, job))
        )

    def _why_not(self, job: Service) -> str:
        name, deploy = job.spec.name, self._target.deploy
        if why := why_not_again(self._draft, job, self._services_under(name)):
            return why
        if name not in self._target.app.services:
            if is_stopped(self._view, job):
                return "it is stopped"
            if deploy and all(spec.name != name for spec in deploy.unchosen):
                return "it is not an active service of the project"
        on_exit = update_rule(as_one_off(job.spec)).failure_action
        if not is_job(job.spec) and on_exit is not FailureAction.CONTINUE:
            return "its update_config would count its exit as a failure"
        return "only an admin may run it" if self._needs_admin(job.spec) else ""

    def _replaced(self, name: str) -> list[str]:
        """Return the dependencies, also indirect ones, that get new tasks now."""
        return [
            other
            for other in self._under(name)
            if (step := self._steps.get(other)) is not None and step.before and _replaces(step)
            if self._target.starts or not is_stopped(self._view, step.before)
        ]

    def _services_under(self, name: str) -> list[Service]:
        return list(filter(None, map(self._draft.service_named, self._under(name))))

    def _under(self, name: str) -> list[str]:
        return all_dependencies(self._awaited, name)

    @cached_property
    def _awaited(self) -> dict[str, list[str]]:
        return {name: [wait.service for wait in waits] for name, waits in self._waits.items()}

    @cached_property
    def _asked_for(self) -> tuple[str, ...]:
        """The jobs of a deploy that names nothing but finished jobs."""
        names = self._target.deploy.named if self._target.deploy else ()
        return names if all(name in self._jobs for name in names) else ()

    @cached_property
    def _jobs(self) -> dict[str, Service]:
        """The finished jobs, dependencies first."""
        names = () if isinstance(self._target.intent, Scale) else self._waits
        services = filter(None, map(self._view.service_named, names))
        return {job.spec.name: job for job in services if finished_run(self._view, job)}

    @cached_property
    def _waits(self) -> dict[str, tuple[Dependency, ...]]:
        """The app's dependencies. A command has only those among its own services."""
        covered = self._target.app.services
        stored = self._versions[-1].depends_on if self._versions else {}
        waits = {name: dict(others) for name, others in stored.items()}
        for name, service in covered.items():
            waits[name] = {
                o: when for o, when in waits.get(name, {}).items() if o not in covered
            }
            waits[name] |= {wait.service: wait.condition.value for wait in service.depends_on}
        present = (
            service.spec.name for service in self._view.services_of_app(self._target.app.name)
        )
        return in_order({*present, *covered}.difference(self._target.removed), waits)


def _replaces(step: ServiceStep) -> bool:
    return step.action is Action.RECREATE or step.replaces_tasks
