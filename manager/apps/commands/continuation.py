"""The leader's controller that finishes a start, restart or stop whose manager is lost."""

from datetime import timedelta
from functools import partial

import structlog
from msgspec.structs import replace

from manager.apps.commands.restart_scope import RestartScope
from manager.apps.commands.start import Start
from manager.apps.commands.stop import Stop
from manager.apps.rollout.lifecycle.ownership import BEAT_SECONDS, Ownership
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.controller_runner import Context
from manager.state.keyed_changes import put
from manager.state.running_commands import record_of, running_command
from shoal.common.aio.stalls import awake_time
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.deploys import DeployEvent
from shoal.model.changes import Change
from shoal.model.errors import ClusterError
from shoal.model.rollouts import (
    AdmittedCommand,
    CommandKind,
    LifecycleOrder,
    RunningCommands,
)

_log = structlog.get_logger(__name__)

SILENT_SECONDS = 4 * BEAT_SECONDS


class Continuation:
    """Starts a job for each order whose `beats` have not risen for `SILENT_SECONDS`."""

    def __init__(self, operations: ClusterOperations, clock: Clock, context: Context) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._context = context
        self._seen_at: dict[tuple[str, int], float] = {}

    async def reconcile(self) -> float | None:
        now, before = awake_time(), self._seen_at
        self._seen_at = {}
        for record in self._view.all_keyed(RunningCommands):
            for own in record.running:
                if own.order is None:
                    continue
                since = self._seen_at[own.uid, own.beats] = before.get(
                    (own.uid, own.beats), now
                )
                if now >= since + SILENT_SECONDS:
                    job = partial(self._finish, record.app, own, own.order)
                    self._context.jobs.start(own.uid, job)
        return BEAT_SECONDS if self._seen_at else None

    async def _finish(self, app: str, silent: AdmittedCommand, order: LifecycleOrder) -> None:
        uid = self._operations.ids.new()

        def adopting() -> list[Change]:
            """Another `uid` fences the manager that had it, if that is only cut off."""
            record = record_of(self._view, app)
            running = tuple(replace(o, uid=uid) if o == silent else o for o in record.running)
            is_silent = running != record.running
            return [put(self._view, replace(record, running=running))] if is_silent else []

        await self._context.commit.write_decided("command continued", adopting)
        if (own := running_command(self._view, app, uid)) is None:
            return
        ownership = Ownership(self._operations, app, own, is_admitted=True)
        if own.kind is CommandKind.REMOVAL or not own.left or self._may_be_outdated(order):
            await ownership.end()
            return
        with acting_as(order.caller):
            try:
                work = self._work(app, own.kind, order)
            except ClusterError as error:  # a service or the caller's account is gone
                _log.info("command not continued", app=app, reason=str(error))
                await ownership.end()
            else:
                await work.run(partial(_log_result, app), ownership)

    def _may_be_outdated(self, order: LifecycleOrder) -> bool:
        """A backup of the store has none of the commands that came after it."""
        cluster = self._view.cluster()
        return bool(cluster and cluster.forced_at and cluster.forced_at > order.began_at)

    def _work(self, app: str, kind: CommandKind, order: LifecycleOrder) -> Start | Stop:
        request = app, order.names, timedelta(seconds=order.timeout)
        if kind is CommandKind.STOP:
            return Stop(self._operations, self._clock, *request)
        scope = RestartScope(followers=frozenset(order.followers))
        restarts = kind is CommandKind.RESTART
        return Start(self._operations, self._clock, *request, restarts=restarts, scope=scope)


async def _log_result(app: str, event: DeployEvent) -> None:
    if event.verdict is not None:
        _log.info("continued command ended", app=app, summary=event.verdict.summary)
