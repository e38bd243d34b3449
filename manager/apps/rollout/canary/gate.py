"""Starts and ends the canaries of a rollout.

The leader's controller (`controller`) watches and judges them. Both only share the record.
"""

from msgspec.structs import replace

from manager.apps.plan.canary.candidate import candidate_spec
from manager.apps.plan.canary.eligibility import obstacle
from manager.apps.plan.steps import ServiceStep
from manager.apps.rollout.canary.standing import canary_of
from manager.cluster_objects.credentials import seal_registry_auth
from manager.cluster_objects.image_logins import kept_login
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.services import new_service
from manager.orchestration.updates.canary_ends import in_phase
from manager.state.keyed_changes import put
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.versions import AppVersion
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase
from shoal.model.canary.settings import canary_settings
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.defaults import image_registry
from shoal.model.errors import Conflict, FailedPrecondition
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout


class CanaryGate:
    """The canaries of the rollout `uid`."""

    def __init__(self, operations: ClusterOperations, clock: Clock, app: str, uid: str) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app
        self._uid = uid

    async def begin(self, step: ServiceStep) -> None:
        """Start the canary, or raise why it cannot."""
        await uninterrupted(self._begin(step))

    async def end(self, step: ServiceStep, failure: ServiceFailure | None) -> None:
        """End the canary, if there is one: its service has succeeded, or has `failure`."""

        def decide() -> tuple[Group, None]:
            canary, now = self._canary(step), self._clock.now()
            if canary is None or canary.has_ended:
                return Group(()), None
            ended = in_phase(canary, CanaryPhase.PROMOTED, now)
            if failure is not None:
                ended = in_phase(canary, CanaryPhase.ROLLED_BACK, now, failure.message)
            candidate = self._memory.service(canary.candidate)
            changes = (Update(ended), *((Delete(candidate),) if candidate else ()))
            return Group(changes, "the canary has ended"), None

        await uninterrupted(self._operations.writer.write(decide))

    def _rollout(self) -> AppRollout:
        rollout = self._memory.keyed(AppRollout, self._app)
        if rollout is None:
            raise Conflict(f"app {self._app} was removed")
        if rollout.uid != self._uid:
            raise Conflict(f"superseded by version {rollout.app_version}")
        return rollout

    def _canary(self, step: ServiceStep) -> Canary | None:
        return canary_of(self._memory, self._uid, step)

    def _service(self, step: ServiceStep) -> Service:
        """Return the service that gets the canary, or raise why it cannot."""
        service = self._memory.service_named(step.spec.name)
        if service is None:
            raise FailedPrecondition("it was removed meanwhile")
        version = self._memory.keyed(AppVersion, f"{self._app}/{self._rollout().app_version}")
        if version is None:
            raise Conflict(f"app {self._app} was removed")
        if why := obstacle(self._memory, step.spec, service, version):
            raise FailedPrecondition(why)
        return service

    async def _begin(self, step: ServiceStep) -> None:
        """Write the record and the candidate, if the caller may make the update itself."""
        writer, service = self._operations.writer, self._service(step)
        update = Update(self._with_login(step, replace(service, spec=step.spec)))
        await self._operations.checks.admit((update,))

        def decide() -> tuple[Group, None]:
            changes = () if self._canary(step) else self._beginning(step, self._rollout())
            return Group(changes, f"canary of {step.spec.name}"), None

        await writer.write(decide)

    def _beginning(self, step: ServiceStep, rollout: AppRollout) -> tuple[Change, ...]:
        view, now, ids = self._memory, self._clock.now(), self._operations.ids
        service, identity, options = self._service(step), ServiceID(ids.new()), rollout.canary
        spec = candidate_spec(view, service, step.spec, options, identity)
        candidate = self._with_login(step, new_service(view, spec, identity, now))
        settings = canary_settings(step.spec.labels)
        mode = CanaryMode.HOLD if options.holds else CanaryMode.AUTOMATIC
        canary = Canary(
            id=Canary.id_for(service.id),
            created_at=now,
            updated_at=now,
            app=self._app,
            rollout=self._uid,
            app_version=rollout.app_version,
            spec_version=service.spec_version,
            candidate=identity,
            mode=CanaryMode.PREVIEW if options.preview else mode,
            settings=replace(settings, share=options.share or settings.share),
            preview_key=ids.new() if options.holds else "",
        )
        earlier = view.keyed(Canary, service.id)
        left = view.service(earlier.candidate) if earlier else None
        return put(view, canary), Create(candidate), *((Delete(left),) if left else ())

    def _with_login(self, step: ServiceStep, service: Service) -> Service:
        """Return the service with the registry credentials that the update will store."""
        sealer, header = self._operations.sealer, step.credentials
        if step.before and image_registry(step.before.spec) == image_registry(step.spec):
            header = header or kept_login(
                self._operations.memory, sealer, step.before, step.spec
            )
        sealed = seal_registry_auth(sealer, service.id, header, service.spec)
        return replace(service, registry_auth=sealed)
