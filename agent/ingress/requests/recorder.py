"""Moves the requests of each running Traefik from its access log to the node's logs."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import structlog

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.ingress.access_log_flags import DIRECTORY, FILE, recorded_by
from agent.ingress.requests.buffer import AccessLogBuffer
from agent.ingress.requests.selection import RequestSelection
from agent.ingress.requests.task_names import TaskNames
from agent.ingress.traefik_container import is_traefik
from agent.logs.request_logs import RequestLogs
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.waiting import wait_for_condition, wait_for_event
from shoal.common.linux import inotify
from shoal.model.ingress.traefik_source import PROXY_SERVICE, SOURCE_LABEL

_log = structlog.get_logger(__name__)

_PAUSE_SECONDS = 0.25
_REST = 9
"""After each batch, the recorder rests this many times its CPU time: it uses 10% of a core."""
_ROUTES_SECONDS = 10.0
"""How long a restarted agent waits for the routes, which have the names of the tasks."""


class TraefikProcess:
    """One run of Traefik. `changed` is set when it exits, or has written to its access log."""

    def __init__(self, access_log: Path, command: Sequence[str]) -> None:
        self.access_log = access_log
        self.command = command
        self.changed = asyncio.Event()
        self.has_exited = False

    def note_exit(self) -> None:
        self.has_exited = True
        self.changed.set()


class RequestRecorder:
    """Records requests. `written` is set, and then replaced, each time the logs have grown."""

    def __init__(self, engine: Engine, logs: RequestLogs, names: TaskNames) -> None:
        self.logs = logs
        self.written = asyncio.Event()
        self._failure = ""
        self._engine = engine
        self._names = names

    async def run(self) -> None:
        """Follow Traefik's processes as they start and exit, until cancelled."""
        known: dict[int, TraefikProcess] = {}
        with first_error():
            async with asyncio.TaskGroup() as group:
                while True:  # a subscription ends if it falls behind
                    with self._engine.events.subscribe() as events:
                        self._follow(group, known)
                        async for event in events:
                            if (
                                event.action in ("start", "die")
                                and SOURCE_LABEL in event.attributes
                            ):
                                self._follow(group, known)

    def why_incomplete(self) -> str:
        """Return why this node does not record the requests that it should; "" if it does."""
        mounts = [traefik.record.host_config.mounts for traefik in self._traefiks()]
        # COMPAT(stored 0.7): An upgrade restarts no Traefik, so it may have the old flags.
        if mounts and not any(mount.target == DIRECTORY for own in mounts for mount in own):
            return (
                "its Traefik was started by an earlier version of Shoal, and records none. An"
                f" admin can replace it with `docker service update --force {PROXY_SERVICE}`"
            )
        return self._failure and f"the node cannot store them: {self._failure}"

    def _traefiks(self) -> list[Container]:
        return [
            found
            for found in self._engine.registry
            if found.state.running and is_traefik(found)
        ]

    def _follow(self, group: asyncio.TaskGroup, known: dict[int, TraefikProcess]) -> None:
        running = {traefik.state.pid: traefik.record.command for traefik in self._traefiks()}
        for pid in known.keys() - running.keys():
            known.pop(pid).note_exit()
        for pid in running.keys() - known.keys():
            known[pid] = TraefikProcess(Path(f"/proc/{pid}/root{FILE}"), running[pid])
            if recorded_by(running[pid]) != "none":
                group.create_task(self.record(known[pid]), name="requests")

    async def record(self, traefik: TraefikProcess) -> None:
        """Record one Traefik's requests, including the last ones after it has exited."""
        if (buffer := await _open(traefik)) is None:
            return
        selection = RequestSelection(traefik.command, self._names)
        with closing(buffer):
            await wait_for_event(self._names.has_routes, _ROUTES_SECONDS)
            while await self._wait_for_lines(buffer, traefik):
                used = await asyncio.to_thread(self._move_batch, buffer, selection)
                self.written.set()
                self.written = asyncio.Event()
                await asyncio.sleep(
                    max(_REST * used, 0 if buffer.has_batch else _PAUSE_SECONDS)
                )

    async def _wait_for_lines(self, buffer: AccessLogBuffer, traefik: TraefikProcess) -> bool:
        """Return False at the end. The file is watched only here, not during a flood."""
        if not buffer.has_news:
            with self._engine.watches.watch(buffer.path, inotify.MODIFY, traefik.changed):
                await wait_for_condition(
                    traefik.changed, lambda: buffer.has_news or traefik.has_exited
                )
        return buffer.has_news

    def _move_batch(self, buffer: AccessLogBuffer, selection: RequestSelection) -> float:
        """Return the CPU time that it took. A full disk must not stop the buffer's emptying."""
        start = time.thread_time()
        lines = selection.select(buffer.take())
        try:
            self.logs.append(lines)
        except OSError as error:
            if not self._failure:
                _log.warning("failed to record requests", reason=str(error))
            self._failure = error.strerror or str(error)
        else:
            self._failure = "" if lines else self._failure
        return time.thread_time() - start


async def _open(traefik: TraefikProcess) -> AccessLogBuffer | None:
    """Wait until Traefik has created its file; None if it exits first."""
    while not traefik.has_exited:
        try:
            return AccessLogBuffer(traefik.access_log)
        except FileNotFoundError, ProcessLookupError:
            await wait_for_event(traefik.changed, _PAUSE_SECONDS)
    return None
