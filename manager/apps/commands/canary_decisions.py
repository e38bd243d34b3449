"""Promotes or aborts an app's canaries for a user (`shoal promote`, `shoal abort`)."""

from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.api_views.canaries import canaries_of, request_counts
from manager.apps.history.history_store import read_history
from manager.apps.history.rollback_choice import rollback_advice
from manager.apps.history.versions import missing_app
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.updates.canary_ends import in_phase
from manager.orchestration.updates.rolled_back_images import new_images, rejecting
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.access.privileges import refuse
from shoal.model.apps.versions import AppVersion
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase, CanaryResult
from shoal.model.changes import Change, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition
from shoal.model.rollouts import AppRollout, Phase
from shoal.model.traffic import Traffic


class CanaryDecider:
    """Ends the canaries of an app's rollout. Repeating a decision changes nothing.

    Args:
        version: the app's version that the user has seen; 0 for any.
        traffic: the last counts, by the ID of the candidate.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        now: datetime,
        app: str,
        version: int,
        traffic: dict[str, Traffic],
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._now = now
        self._app = app
        self._version = version
        self._traffic = traffic

    async def promote(self) -> int:
        """Let the update begin. Return the version that it deploys."""
        return await self._decide("promote")

    async def abort(self) -> int:
        """Remove the new version. Return its number."""
        return await self._decide("abort")

    async def _decide(self, verb: str) -> int:
        admitted, _ = self._current(verb)
        await self._check_privileges(admitted)

        def decide() -> tuple[Group, int]:
            rollout, canaries = self._current(verb)
            if rollout.uid != admitted.uid:
                raise Conflict(
                    f"app {self._app} was deployed again meanwhile; look at it first"
                )
            ended = self._promoted(rollout, canaries) if verb == "promote" else None
            changes: tuple[Change, ...] = tuple(
                map(Update, self._aborted(rollout, canaries) if ended is None else ended)
            )
            if changes and verb == "abort":
                images = new_images(self._view, self._app, rollout.app_version)
                changes += rejecting(self._view, self._app, images)
            return Group(changes, verb), rollout.app_version

        return await self._operations.writer.write(decide)

    def _current(self, verb: str) -> tuple[AppRollout, list[Canary]]:
        view, app = self._view, self._app
        if not view.services_of_app(app):
            raise missing_app(view, app)
        rollout = view.keyed(AppRollout, app)
        found = canaries_of(view, app, rollout.uid) if rollout is not None else []
        canaries = [canary for canary, _ in found if canary.phase is not CanaryPhase.SKIPPED]
        if rollout is None or not canaries:
            raise FailedPrecondition(
                f"app {app} has no canary to {verb}; `shoal deploy --canary PERCENT` and"
                " `shoal deploy --preview` start one"
            )
        if self._version not in (0, rollout.app_version):
            raise Conflict(
                f"the canary of app {app} is of version {rollout.app_version},"
                f" not {self._version}"
            )
        return rollout, canaries

    async def _check_privileges(self, rollout: AppRollout) -> None:
        """The rollout writes as its own caller, so check all that this decision releases."""
        if not caller_is_limited():
            return
        view = self._view
        version = view.keyed(AppVersion, f"{self._app}/{rollout.app_version}")
        for name in _changed_services(rollout):
            present = view.service_named(name)
            wanted = version.services.get(name) if version is not None else None
            for spec in filter(None, (present.spec if present else None, wanted)):
                refuse(f"service {name} has", await self._operations.checks.privileges(spec))

    def _promoted(self, rollout: AppRollout, canaries: Sequence[Canary]) -> list[Canary]:
        version = f"version {rollout.app_version} of {self._app}"
        for canary in canaries:
            if canary.has_failed:
                why = f" ({canary.result.message})" if canary.result else ""
                raise FailedPrecondition(f"{version} was {canary.phase}{why}: deploy it again")
        awaited = sum(step.holds for step in rollout.services.values())
        if awaited > len(canaries) or any(c.phase is CanaryPhase.STARTING for c in canaries):
            raise FailedPrecondition(f"{version} is still starting; promote it when it runs")
        return [
            replace(
                self._ended(canary, CanaryPhase.PROMOTING, "promoted by hand"),
                share=100
                if canary.mode is CanaryMode.PREVIEW
                else canary.share or canary.settings.share or 1,
            )
            for canary in canaries
            if canary.phase is CanaryPhase.SERVING
        ]

    def _aborted(self, rollout: AppRollout, canaries: Sequence[Canary]) -> list[Canary]:
        if all(canary.phase is CanaryPhase.PROMOTED for canary in canaries):
            version = f"version {canaries[0].app_version} of {self._app}"
            undo = f"`{rollback_advice(read_history(self._view, self._app))}`"
            if _awaits_next_canary(rollout):
                raise FailedPrecondition(
                    f"the next canary of {version} has not started yet; abort it when it runs,"
                    f" or end the deploy now with {undo}"
                )
            raise FailedPrecondition(f"{version} was already promoted; {undo} undoes it")
        return [
            self._ended(canary, CanaryPhase.ABORTED, "aborted by hand")
            for canary in canaries
            if not canary.has_ended
        ]

    def _ended(self, canary: Canary, phase: CanaryPhase, message: str) -> Canary:
        old, new = request_counts(self._traffic.get(canary.candidate, Traffic()))
        result = CanaryResult(message=message, old=old, new=new)
        return in_phase(replace(canary, result=result), phase, self._now)


def _awaits_next_canary(rollout: AppRollout) -> bool:
    steps = rollout.services.values() if rollout.is_running else ()
    return any(step.has_canary and step.now.phase is Phase.WAITING for step in steps)


def _changed_services(rollout: AppRollout) -> list[str]:
    return [name for name, step in rollout.services.items() if step.action != "keep"]
