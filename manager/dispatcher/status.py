"""Stores the task statuses that agents report.

Reports that arrive during a write are batched into the next one, so batches grow with the load
and a single report does not wait. A report is written only if its task exists, its session is
still current, and its state is not older than the stored one. It is acknowledged once it is
stored or found to be obsolete.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import cache, partial

import msgspec
import structlog
from msgspec.structs import replace

from manager.store import activity_log
from manager.store.codec import encode
from manager.store.commit import Prepared, send_batches
from manager.store.encryption import Sealer
from manager.store.keys import object_key, session_key, status_key
from manager.store.kv import KV, ModRevisionIs, Put
from manager.store.memory import Memory
from manager.store.mutation import attempt
from shoal.model.apps.versions import app_of
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Task, TaskStatus

_log = structlog.get_logger(__name__)

RETRY_SECONDS = 0.2


class Report(msgspec.Struct, frozen=True):
    """One task's status from one session, whose key was written at `session_revision`."""

    node: NodeID
    session_revision: int
    task: TaskID
    status: TaskStatus


class _Waiting(msgspec.Struct):
    reports: Sequence[Report]
    done: asyncio.Future[None]


class StatusWriter:
    """Stores the reports from all sessions of this manager."""

    def __init__(self, kv: KV, memory: Memory, sealer: Sealer) -> None:
        self._send = partial(attempt, kv)
        self._memory = memory
        self._sealer = sealer
        self._masks: dict[str | tuple[ServiceID, int], Callable[[str], str]] = {}
        """For one batch, since the tasks of an app fail together."""
        self._waiting: list[_Waiting] = []
        self._woken = asyncio.Event()

    async def store(self, reports: Sequence[Report]) -> None:
        """Return when all reports are stored or discarded.

        Raises:
            Unavailable: they cannot be stored. That ends the session, and the agent sends all
                its statuses again in the next one.
        """
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(_Waiting(reports, done))
        self._woken.set()
        await done

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await self._woken.wait()
            self._woken.clear()
            batch, self._waiting = self._waiting, []
            try:
                if not await self._try_write(batch):
                    for entry in batch:  # so that one node's bad report fails no other's
                        await self._try_write([entry])
            finally:
                for entry in batch:
                    if not entry.done.done():
                        error = Unavailable("the manager could not store the tasks' statuses")
                        entry.done.set_exception(error)

    async def _try_write(self, batch: Sequence[_Waiting]) -> bool:
        try:
            await self._write([report for entry in batch for report in entry.reports])
        except Exception:  # noqa: BLE001 - `run` passes the failure on to the sessions
            _log.exception("statuses not stored", updates=len(batch))
            self._masks.clear()
            return False
        for entry in batch:
            if not entry.done.done():
                entry.done.set_result(None)
        return True

    async def _write(self, reports: list[Report]) -> None:
        left = self._newest(reports)
        while left:
            prepared = [self._prepare(i, report) for i, report in enumerate(left)]
            self._masks.clear()
            usable = [item for item in prepared if item is not None]
            if not usable:
                return
            try:
                outcome = await send_batches(self._send, (), usable)
            except Unavailable as error:
                _log.warning("statuses not stored yet", reason=str(error))
                await asyncio.sleep(RETRY_SECONDS)
                continue
            await self._memory.wait_for(outcome.revision)
            left = [left[i] for i in sorted(outcome.conflicts)]

    def _newest(self, reports: list[Report]) -> list[Report]:
        """Return the last report of each task: an agent sends them in order."""
        return list({report.task: report for report in reports}.values())

    def _prepare(self, position: int, report: Report) -> Prepared | None:
        """Return the write for one report; None if the report is obsolete."""
        task = self._memory.task(report.task)
        node = self._memory.node(report.node)
        session = self._memory.part(session_key(report.node))
        if task is None or node is None or task.node_id != report.node:
            return None
        known = self._memory.revision >= report.session_revision
        if known and (session is None or session.revision != report.session_revision):
            return None
        status = self._masked(task, report.status)
        if status.state < task.status.state or status == task.status:
            return None
        guard = session_key(report.node).encode()
        key = status_key(report.task)
        stored = self._memory.part(key)
        return Prepared(
            (position,),
            [
                ModRevisionIs(guard, report.session_revision),
                ModRevisionIs(object_key(task).encode(), task.guard),
                # A timed-out write may still be applied; it must not overwrite newer reports.
                ModRevisionIs(key.encode(), stored.revision if stored is not None else 0),
            ],
            [
                Put(key.encode(), encode(status)),
                *activity_log.of_status(task, status, node),
            ],
        )

    def _masked(self, task: Task, status: TaskStatus) -> TaskStatus:
        """Mask an app's values in an error, which may quote a command or a mount's options."""
        app = app_of(task.service_spec.labels) if status.err else ""
        if not app:
            return status
        from manager.apps.message_masking import AppValues  # not needed by an idle manager

        # An app's values include those of its current specs; an outdated task has others.
        service = self._memory.service(task.service_id)
        is_current = service is not None and service.spec_version == task.spec_version
        key = app if is_current else (task.service_id, task.spec_version)
        if (mask := self._masks.get(key)) is None:
            values = AppValues.of_task(self._memory, self._sealer, task)
            mask = self._masks[key] = cache(values.masked)
        return replace(status, err=mask(status.err), message=mask(status.message))
