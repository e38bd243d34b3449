"""The writes of a start or restart. They apply to whatever spec a service has by then."""

from collections.abc import Container
from typing import override

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.lifecycle.ownership import Ownership
from manager.apps.rollout.scaling import was_written
from manager.apps.rollout.service_stops import starting_again
from manager.apps.rollout.spec_writer import SpecWriter, restarted
from manager.apps.services.service_specs import with_force_update
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.waking import waking
from manager.state.replicas import is_asleep
from shoal.common.clock import Clock
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Update
from shoal.model.errors import Conflict


class StartWriter(SpecWriter):
    """Starts a service for the action `create`, and replaces its tasks for `update`.

    The services in `repeated` also start if they have exited with 0. `written` has those that
    this writer, and no other command, has started.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        app: str,
        ownership: Ownership,
        repeated: Container[str] = (),
    ) -> None:
        super().__init__(operations, clock, app)
        self._ownership = ownership
        self._repeated = repeated
        self.written: set[str] = set()

    @override
    def check_current(self) -> None:
        self._ownership.check_current()

    @override
    async def apply(self, step: ServiceStep) -> None:
        name = step.spec.name

        def decide() -> tuple[Change, ...]:
            view, now = self._memory, self._clock.now()
            if (service := view.service_named(name)) is None:
                raise Conflict(f"service {short_name(step.spec)} was removed meanwhile")
            self.written.add(name)
            if step.action is Action.UPDATE:
                spec, is_written = self._refreshed(step), was_written(view, service)
                if spec == service.spec or not is_same_spec(spec, service.spec):
                    restarts = service.spec.task_template.force_update + 1
                    spec = with_force_update(service.spec, restarts)
                return (Update(restarted(view, service, spec, now, is_in_rollout=is_written)),)
            if is_asleep(view, service):
                return waking(view, service.id, "it was started", now).changes
            completed = name in self._repeated
            return starting_again(view, service, now, self._operations.ids, completed=completed)

        if step.action is not Action.KEEP:
            await self._ownership.write(name, "started", decide)
