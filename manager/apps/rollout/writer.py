"""The store writes of one stored rollout. They fail once another request has overruled it."""

from collections.abc import Callable, Collection

from msgspec.structs import replace
from typing_extensions import override

from manager.apps.records.versions import overruled, stored_versions
from manager.apps.rollout.caller_rights import lost_rights
from manager.apps.rollout.service_writer import ServiceWriter
from manager.control.operations import Operations
from manager.ingress.certificates.records import put
from manager.store.draft import Draft
from manager.view import View
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.errors import Conflict, Unavailable
from shoal.model.rollouts import AppRollout, Phase, RolloutCheck


class RolloutWriter(ServiceWriter):
    """Writes a rollout's services and its record, while `is_in_charge` returns true."""

    def __init__(
        self,
        operations: Operations,
        clock: Clock,
        rollout: AppRollout,
        is_in_charge: Callable[[], bool],
    ) -> None:
        super().__init__(operations, clock, rollout.app, starts=rollout.starts)
        self._rollout = rollout
        self._is_in_charge = is_in_charge
        self._version_id = AppVersion.id_for(f"{rollout.app}/{rollout.app_version}")
        written = (Phase.WATCHING, Phase.SUCCEEDED)
        self._stopped = set(rollout.stopped) - {
            name
            for name, step in rollout.services.items()
            if rollout.starts and step.now.phase in written
        }

    def stored(self) -> AppRollout | None:
        """Return the record, unless the rollout has ended or was replaced."""
        stored = self._memory.keyed(AppRollout, self._app)
        is_mine = stored is not None and stored.uid == self._rollout.uid and stored.is_running
        return stored if is_mine else None

    def version(self) -> AppVersion:
        version = self._memory.find(self._version_id)
        if not isinstance(version, AppVersion):
            reason = overruled(self._memory, self._app, self._rollout.app_version)
            raise Conflict(reason or f"app {self._app} was removed")
        return version

    @override
    def check_current(self) -> None:
        self._check_in_charge()
        if reason := overruled(self._memory, self._app, self._rollout.app_version):
            raise Conflict(reason)
        if self.stored() is None:
            raise Conflict("another request has taken over")
        if reason := lost_rights(self._memory, self._rollout):
            raise Conflict(reason)
        super().check_current()

    def _check_in_charge(self) -> None:
        if not self._is_in_charge():
            raise Unavailable("another manager carries the rollout out now")

    @override
    def _guarded(self, group: Group) -> Group:
        guards = (*group.unchanged_objects, self._version_id, self._rollout.id)
        return replace(group, unchanged_objects=guards)

    async def save(
        self, changed: Callable[[AppRollout], AppRollout], check: RolloutCheck | None = None
    ) -> None:
        """Rewrite the record, even if the rollout was overruled. It goes with its app."""

        def decide() -> tuple[Group, None]:
            self._check_in_charge()
            changes: tuple[Change, ...] = ()
            if (stored := self.stored()) is not None:
                is_removed = not stored_versions(self._memory, self._app)
                changes = (Delete(stored) if is_removed else self._update(changed(stored)),)
                if check is not None and not is_removed:
                    changes += (put(self._memory, check),)
            return Group(changes, f"deploy of {self._app}"), None

        await uninterrupted(self._operations.writer.write(decide))

    async def finish(
        self,
        state: VersionState,
        ended: Callable[[View, AppRollout], AppRollout],
        unanswered: Collection[str] = (),
        check: RolloutCheck | None = None,
    ) -> None:
        """Store the result with the version's state. One that succeeded once stays deployed.

        `unanswered` has the full names of the services that run, but do not respond.
        """

        def decide() -> Group:
            version, changes = self.version(), list[Change]()
            is_open = version.state not in (state, VersionState.DEPLOYED)
            if is_open and self._rollout.is_last_version:
                changes.append(
                    Update(replace(version, state=state, updated_at=self._clock.now()))
                )
            after = Draft(self._memory)
            after.apply(changes)
            if (stored := self.stored()) is not None:
                changes.append(self._update(ended(after, stored)))
            if check is not None:
                changes.append(put(self._memory, replace(check, is_done=True)))
            return Group(tuple(changes), f"deploy of {self._app}")

        await self.commit(decide)

    def _update(self, rollout: AppRollout) -> Change:
        if not rollout.is_running:
            rollout = replace(rollout, sealed=b"", is_held=False)
        return Update(replace(rollout, updated_at=self._clock.now()))
