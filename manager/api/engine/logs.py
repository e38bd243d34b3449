"""`GET /services/{id}/logs` and `/tasks/{id}/logs`: the logs of many containers in one stream.

Each task's log is read from its node's agent and forwarded as it arrives, so lines are ordered
within a task but not across tasks (as in Swarm). If a node is unreachable, the client gets the
other logs, then a message about what is missing and why. With `follow`, new tasks are added and
broken connections resume where they stopped.
"""

import asyncio
from collections.abc import Sequence
from itertools import starmap

import msgspec
import structlog
from aiohttp import web

from manager.agents.agent_http import agent_client, node_title
from manager.api.backend import Backend
from manager.cluster_objects.lookup import find_service, find_task
from shoal.common.engine_http import frames
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import Request, build_target
from shoal.common.engine_http.log_lines import (
    CONTINUATION,
    LineSplitter,
    format_line,
    merge_details,
    split_timestamp,
)
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import docker_routes
from shoal.model.changes import Event
from shoal.model.errors import ClusterError, InvalidArgument, NotFound, Unavailable
from shoal.model.formats.numbers import parse_integer
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Service, Task
from shoal.model.states import NodeState, TaskState

_log = structlog.get_logger(__name__)

QUEUED_CHUNKS = 4  # chunks of up to 64 KiB
REOPEN_SECONDS = 1.0


class LogOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The client's query options, and whether the containers have a terminal."""

    follow: bool
    stdout: bool
    stderr: bool
    since: str
    tail: str
    timestamps: bool
    details: bool
    terminal: bool


class LogHandlers:
    """The handlers of log requests."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(docker_routes.SERVICE_LOGS)
    async def service(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        service = find_service(view, call.parts["id"])
        container = service.spec.task_template.container_spec
        options = _log_options(call, terminal=container is not None and container.tty)
        tasks = view.tasks_of_service(service.id)
        return await self._stream(call, options, tasks, service.id)

    @handles(docker_routes.TASK_LOGS)
    async def task(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        task = find_task(view, call.parts["id"])
        container = task.spec.container_spec
        options = _log_options(call, terminal=container is not None and container.tty)
        return await self._stream(call, options, (task,), None)

    async def _stream(
        self, call: Call, options: LogOptions, tasks: Sequence[Task], service: ServiceID | None
    ) -> web.StreamResponse:
        kind = frames.content_type(call.version, terminal=options.terminal)
        stream = await call.stream(kind)
        collector = LogCollector(self._backend, options)
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(collector.run(tasks, service))
            try:
                while (data := await collector.lines.get()) is not None:
                    await stream.write(data)
            except ConnectionError:
                _log.debug("log client disconnected")
            reading.cancel()
        return stream.response


def _log_options(call: Call, *, terminal: bool) -> LogOptions:
    options = LogOptions(
        follow=call.flag("follow"),
        stdout=call.flag("stdout"),
        stderr=call.flag("stderr"),
        since=call.text("since"),
        tail=call.text("tail") or "all",
        timestamps=call.flag("timestamps"),
        details=call.flag("details"),
        terminal=terminal,
    )
    if not (options.stdout or options.stderr):
        raise InvalidArgument("Bad parameters: you must choose at least one stream")
    if options.tail != "all" and parse_integer(options.tail) is None:
        # Docker treats an invalid `tail` as "all".
        options = msgspec.structs.replace(options, tail="all")
    return options


class LogCollector:
    """Reads the logs of many tasks into one bounded queue, which ends with None."""

    def __init__(self, backend: Backend, options: LogOptions) -> None:
        self._backend = backend
        self._memory = backend.operations.memory
        self._options = options
        self._started: set[TaskID] = set()
        self._missing: dict[str, None] = {}
        self._changed = asyncio.Event()
        self.lines: asyncio.Queue[bytes | None] = asyncio.Queue(QUEUED_CHUNKS)

    async def run(self, tasks: Sequence[Task], service: ServiceID | None) -> None:
        """Read the logs of `tasks`.

        With `follow`, also read those of the service's new tasks, until the service is removed.
        """
        stop_listening = self._memory.listen(lambda events: self._on_events(events, service))
        try:
            async with asyncio.TaskGroup() as group:
                self._start_readers(group, tasks)
                while self._options.follow and self._may_need_readers(tasks, service):
                    await self._changed.wait()
                    self._changed.clear()
                    tasks = self._current_tasks(tasks, service)
                    self._start_readers(group, tasks)
        finally:
            stop_listening()
        if self._missing:
            await self.lines.put(self._incomplete_error())
        await self.lines.put(None)

    def _on_events(self, events: Sequence[Event], service: ServiceID | None) -> None:
        for event in events:
            changed = event.object
            ours = isinstance(changed, Service) and changed.id == service
            if ours or (isinstance(changed, Task) and service in (None, changed.service_id)):
                self._changed.set()

    def _current_tasks(
        self, tasks: Sequence[Task], service: ServiceID | None
    ) -> Sequence[Task]:
        if service is not None:
            return self._memory.tasks_of_service(service)
        present = (self._memory.task(task.id) for task in tasks)
        return [task for task in present if task is not None]

    def _may_need_readers(self, tasks: Sequence[Task], service: ServiceID | None) -> bool:
        """Whether more logs may appear: from new tasks, or from tasks not yet started."""
        if service is not None:
            return self._memory.service(service) is not None
        return any(task.id not in self._started and not task.ended for task in tasks)

    def _start_readers(self, group: asyncio.TaskGroup, tasks: Sequence[Task]) -> None:
        for task in tasks:
            container = task.status.container
            if task.id in self._started or task.node_id is None or container is None:
                continue
            if not container.container_id or task.status.state is TaskState.ORPHANED:
                continue
            self._started.add(task.id)
            group.create_task(self._read(task, task.node_id, container.container_id))

    async def _read(self, task: Task, node: NodeID, container: str) -> None:
        """Read one task's log; with `follow`, reconnect until the task has ended."""
        reading = TaskLogReader(self._options, task, node, container)
        while True:
            try:
                await reading.run(self._backend, self.lines)
            except NotFound as error:
                _log.debug("task has no logs", task=task.id, reason=str(error))
                return
            except (ClusterError, OSError) as error:
                _log.info("task log interrupted", task=task.id, reason=str(error))
                now = self._memory.task(task.id)
                if not self._options.follow or now is None or now.ended:
                    title = node_title(self._backend.agents, node)
                    self._missing[f"{title} is not available: {error}"] = None
                    return
                await asyncio.sleep(REOPEN_SECONDS)
            else:
                return

    def _incomplete_error(self) -> bytes:
        reasons = ", ".join(self._missing)
        sentence = (
            "Error grabbing logs: rpc error: code = Unknown desc = warning: incomplete log"
            " stream. some logs could not be retrieved for the following reasons: "
            f"{reasons}\n"
        ).encode()
        return format_line(frames.SYSTEM_ERROR, (), sentence, terminal=self._options.terminal)


class TaskLogReader:
    """Reads one task's log, tracking its position to resume after a broken connection."""

    def __init__(self, options: LogOptions, task: Task, node: NodeID, container: str) -> None:
        self._options = options
        # Otherwise each line is parsed.
        self._is_passthrough = not (options.follow or options.details)
        self._node = node
        self._container = container
        # The last line's timestamp, and how many lines with that timestamp were sent.
        self._last_timestamp, self._lines_at_last_timestamp = b"", 0
        # How many of these came again after a reconnect; -1 if no more repeats are expected.
        self._repeats_skipped = -1
        self._was_sent = True  # whether the client got the last line
        self._details = frames.format_details(
            {
                "com.docker.swarm.node.id": node,
                "com.docker.swarm.service.id": task.service_id,
                "com.docker.swarm.task.id": task.id,
            }
        )

    async def run(self, backend: Backend, lines: asyncio.Queue[bytes | None]) -> None:
        """Read until the agent ends the stream; call it again to continue after an error."""
        known = backend.operations.memory.node(self._node)
        if known is not None and known.state is NodeState.DOWN:
            raise Unavailable("the node is down")
        self.resume()
        client = agent_client(backend.agents, self._node)
        async with client.send(Request("GET", self._target())) as response:
            if response.status == 404:
                raise NotFound(f"node {self._node} has no container {self._container}")
            if response.status != 200:
                title = node_title(backend.agents, self._node)
                raise InvalidArgument(f"{title} responded with status {response.status}")
            splitter = LineSplitter(terminal=self._options.terminal)
            async for data in response.body:
                if chunk := self._to_client(splitter, data):
                    await lines.put(chunk)
                await asyncio.sleep(0)  # let other requests run during a long log
            if chunk := b"".join(starmap(self.client_line, splitter.last_line())):
                await lines.put(chunk)

    def resume(self) -> None:
        """Prepare for a new connection, which may repeat lines already sent."""
        self._repeats_skipped = 0 if self._last_timestamp else -1

    def _target(self) -> str:
        options = self._options
        query = {
            "stdout": int(options.stdout),
            "stderr": int(options.stderr),
            "follow": int(options.follow),
            "timestamps": int(options.timestamps or not self._is_passthrough),
            "details": int(options.details),
            "tail": "all" if self._last_timestamp else options.tail,
        }
        since = self._last_timestamp.decode("ascii", "replace") or options.since
        return build_target(
            "/containers", self._container, "logs", query={**query, "since": since}
        )

    def _to_client(self, splitter: LineSplitter, data: bytes) -> bytes:
        """Convert a chunk from the agent to the client's format."""
        if self._is_passthrough:
            return splitter.complete_lines(data)
        return b"".join(starmap(self.client_line, splitter.feed(data)))

    def client_line(self, stream: int, line: bytes) -> bytes:
        """Return the line in the client's format, or b"" if it was already sent."""
        if self._is_passthrough:
            return line  # the last line of a terminal, without a newline
        if stream == CONTINUATION:
            return line if self._was_sent else b""
        timestamp, text = split_timestamp(line)
        self._was_sent = self._repeats_skipped < 0 or not self._is_repeated(timestamp)
        if not self._was_sent:
            return b""
        self._lines_at_last_timestamp = (
            self._lines_at_last_timestamp + 1 if timestamp == self._last_timestamp else 1
        )
        self._last_timestamp = timestamp
        prefixes = (timestamp,) * self._options.timestamps
        if self._options.details:
            # The labels and variables that the log options select.
            attributes, text = split_timestamp(text)
            prefixes += (merge_details(attributes, self._details),)
        return format_line(stream, prefixes, text, terminal=self._options.terminal)

    def _is_repeated(self, timestamp: bytes) -> bool:
        """Whether the client got this line before the connection broke.

        Several lines may share a timestamp, so those with the last timestamp are counted.
        """
        if timestamp < self._last_timestamp:
            return True
        if (
            timestamp == self._last_timestamp
            and self._repeats_skipped < self._lines_at_last_timestamp
        ):
            self._repeats_skipped += 1
            return True
        self._repeats_skipped = -1
        return False
