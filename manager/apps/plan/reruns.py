"""Plans which finished jobs run again, because their dependencies or data are new. Pure."""

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property

from manager.apps.compose.app_spec import AppService, Condition, Dependency, in_order
from manager.apps.desired_state.app_state import AppState
from manager.apps.intents.kinds import Restore, Scale
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.services.new_data import NewData, new_data, unused_data
from manager.apps.services.service_specs import as_one_off, named
from manager.orchestration.tasks.readiness import finished_run, readiness_of
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.app_policies.dependencies import all_dependencies
from manager.state.app_policies.role_table import (
    Occasion,
    Ruling,
    command_for,
    exit_notice,
    other_data_notice,
    ruling,
)
from manager.state.app_policies.roles import is_older
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import short_name
from shoal.model.defaults import is_job, replicas_of, update_rule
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
        job = self._jobs.get(name)
        occasion = self._occasion(job) if job is not None else None
        return job is not None and occasion is not None and not self._why_not(job, occasion)

    def emptied_data(self, job: Service) -> str:
        """Say which data is new, if the job is a migration that has none other; else ""."""
        data = self._new_data(job)
        return data.description if self._is_migration(job, data) else ""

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
        idle = []
        for name, job in self._jobs.items():
            step, occasion = self._steps.get(name), self._occasion(job)
            if step and not has_same_tasks(job.spec, step.spec):
                continue
            if occasion and self.is_due(name):
                cause = self._cause(job, occasion)
                yield f"job {short_name(job.spec)} runs again, because {cause}"
            elif step and (_replaces(step) or self._is_started(job)):
                continue
            elif occasion:
                cause, why_not = self._cause(job, occasion), self._why_not(job, occasion)
                yield other_data_notice(job.spec, f"{cause}: {why_not}")
            elif step and step.action is Action.KEEP and self._is_left_unchanged(job):
                idle.append(job.spec)
        if idle := sorted(idle, key=short_name):
            keys = first_names([short_name(spec) for spec in idle], _NAMED)
            yield (
                f"a {'deploy' if self._target.deploy else 'rollback'} repeats no unchanged job:"
                f" {keys}. If that is needed, run {command_for('run', idle[0])}"
                + (", and likewise for the others" if idle[1:] else "")
            )
        yield from self._ended_replicas()

    def _ended_replicas(self) -> Iterator[str]:
        """Tell of the services, other than finished jobs, that keep a slot without a task."""
        is_scale = isinstance(self._target.intent, Scale)
        occasion = Occasion.SCALE if is_scale else Occasion.DEPLOY
        for name, step in self._steps.items() if is_scale or self._target.starts else ():
            service = step.before
            if service is None or name in self._jobs or is_job(service.spec):
                continue
            if step.action is Action.REMOVE or _replaces(step):
                continue
            tasks = readiness_of(self._view, service)
            is_dropped = is_scale and replicas_of(step.spec) <= len(tasks.running)
            if tasks.completed and not is_dropped:
                found = ruling(self._view, service, occasion, tasks.completed)
                if found.tells:
                    is_added = is_scale and replicas_of(step.spec) > tasks.desired
                    is_partial = is_added or len(tasks.completed) < tasks.desired
                    yield exit_notice(service.spec, found, is_partial=is_partial)

    def _is_started(self, job: Service) -> bool:
        """Whether the rollout starts the service when it finds it unchanged."""
        return self._target.starts and self._unchanged(job).runs

    def _is_left_unchanged(self, job: Service) -> bool:
        is_whole = self._target.deploy or self._target.restores
        is_left_stopped = is_stopped(self._view, job) and not self._target.starts
        return bool(is_whole) and not is_left_stopped and self._unchanged(job).tells

    def _unchanged(self, job: Service) -> Ruling:
        return ruling(self._view, job, Occasion.DEPLOY, finished_run(self._view, job))

    def _occasion(self, job: Service) -> Occasion | None:
        """Return what the command does around a finished job, if it does anything."""
        name, data = job.spec.name, self._new_data(job)
        if self._is_migration(job, data):
            return Occasion.EMPTIED_DATA
        is_replaced = bool(self._replaced(name))
        if name in self._asked_for and (is_replaced or self._has_missed_replacement(job)):
            return Occasion.NAMED_DEPLOY
        if data.owners:
            return Occasion.OTHER_DATA
        return Occasion.REPLACED_DEPENDENCY if is_replaced else None

    def _cause(self, job: Service, occasion: Occasion) -> str:
        if occasion in (Occasion.EMPTIED_DATA, Occasion.OTHER_DATA):
            return self._new_data(job).description
        if replaced := self._replaced(job.spec.name):
            keys = [short_name(self._steps[other].spec) for other in replaced]
            return f"this replaces {first_names(keys, _NAMED)}"
        return "a dependency has got a new task since its last run"

    def _new_data(self, job: Service) -> NewData:
        """A restore or an upgrade fills the new volumes before a service starts."""
        intent = self._target.intent
        if intent.swap is not None or isinstance(intent, Restore):
            return NewData()
        services = (job, *self._services_under(job.spec.name))
        found = new_data(self._view, services)
        for last in self._versions[-1:] if not found.owners else ():
            planned = last.services.get(job.spec.name, job.spec)
            if planned.task_template.force_update > job.spec.task_template.force_update:
                # That deploy has created the volumes, and failed before the job's turn.
                return unused_data(self._view, services, last.created_at)
        return found

    def _is_migration(self, job: Service, data: NewData) -> bool:
        """Whether a service awaits the job, and this deploy starts all its data anew."""
        if not data.is_all:
            return False
        target = self._target
        is_awaited = any(
            wait.service == job.spec.name and wait.condition is Condition.COMPLETED
            for waits in self._waits.values()
            for wait in waits
        )
        are_started = all(
            owner.spec.name in target.app.services
            and (target.starts or not is_stopped(self._view, owner))
            for owner in data.owners
        )
        return target.deploy is not None and is_awaited and are_started

    def _has_missed_replacement(self, job: Service) -> bool:
        """Whether a dependency has got a new task since the job's last run."""
        began = min(task.created_at for task in finished_run(self._view, job))
        return not is_older(self._view, job) and any(
            task.wanted and task.created_at > began
            for service in self._services_under(job.spec.name)
            for task in self._view.tasks_of_service(service.id)
        )

    def _why_not(self, job: Service, occasion: Occasion) -> str:
        name, deploy = job.spec.name, self._target.deploy
        runs, others = finished_run(self._view, job), self._services_under(name)
        if not (found := ruling(self._draft, job, occasion, runs, others)).runs:
            return found.why_not or "it may also change data that is not new"
        if occasion is Occasion.NAMED_DEPLOY:
            return ""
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
