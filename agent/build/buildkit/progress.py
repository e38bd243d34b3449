"""Reports build progress in BuildKit's format: each step is a vertex with a log."""

import asyncio
import hashlib
import itertools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp

from agent.build.builder.request import BuildStep
from agent.images.image import Progress
from proto.buildkit import control_pb2
from shoal.common.clock import Clock
from shoal.model.errors import ClusterError

_CANCELLED = "context canceled"
"""Clients show a vertex with this error as cancelled, not as failed."""

_STDOUT, _STDERR = 1, 2


class ProgressStream:
    """The progress updates of a build's steps (vertices), queued for one reader.

    Attributes:
        failed_lines: the first and last Dockerfile line of the failed step, if any.
        first_vertex: the vertex that loads the Dockerfile. Clients show only warnings that have
            a vertex.
        stage_images: the image IDs of the finished stages.
    """

    def __init__(self, build_id: str, clock: Clock) -> None:
        self._build_id = build_id
        self._clock = clock
        self._updates: asyncio.Queue[Any] = asyncio.Queue()
        self._numbers = itertools.count(1)
        self.failed_lines: tuple[int, int] | None = None
        self.first_vertex = ""
        self.stage_images: list[str] = []

    async def read(self) -> AsyncIterator[Any]:
        """Yield the updates from the start until the build has ended."""
        while (update := await self._updates.get()) is not None:
            yield update

    def end(self) -> None:
        """End the stream: clients wait for that before they report success."""
        self._updates.put_nowait(None)

    def send(self, **parts: Any) -> None:
        """Send an update. `parts` are the fields of `StatusResponse`."""
        self._updates.put_nowait(control_pb2.StatusResponse(**parts))

    def new_vertex(self, name: str) -> Any:
        """Return a vertex that starts now."""
        key = f"{self._build_id}/{next(self._numbers)}"
        digest = f"sha256:{hashlib.sha256(key.encode()).hexdigest()}"
        self.first_vertex = self.first_vertex or digest
        return control_pb2.Vertex(digest=digest, name=name, started=self.now())

    def now(self) -> Timestamp:
        now = Timestamp()
        now.FromDatetime(self._clock.now())
        return now


class BuildProgress:
    """A `BuildOutput` that reports one step at a time as a BuildKit vertex."""

    def __init__(self, stream: ProgressStream) -> None:
        self._stream = stream
        self._vertex: Any = None
        self._lines = (0, 0)

    def for_stage(self) -> BuildProgress:
        return BuildProgress(self._stream)

    def start(self, name: str) -> None:
        """Start a vertex, which receives all output until `finish`."""
        self._vertex = self._stream.new_vertex(name)
        self._stream.send(vertexes=[self._vertex])

    def finish(self, *, is_cached: bool = False, error: str = "") -> None:
        """End the vertex, if there is one."""
        if self._vertex is None:
            return
        self._vertex.completed.CopyFrom(self._stream.now())
        self._vertex.cached, self._vertex.error = is_cached, error
        self._stream.send(vertexes=[self._vertex])
        self._vertex = None

    @contextmanager
    def internal_step(self, name: str) -> Iterator[None]:
        """Report work that is not a Dockerfile step, such as a transfer."""
        self.start(name)
        try:
            yield
        except ClusterError as error:
            self.finish(error=str(error))
            raise
        except BaseException:
            self.finish(error=_CANCELLED)
            raise
        self.finish()

    @contextmanager
    def transfer(self, name: str) -> Iterator[Callable[[int], None]]:
        """Yield a function that reports received bytes in the current vertex."""
        vertex = self._vertex
        title = f"transferring {name}:"
        status = control_pb2.VertexStatus(
            ID=title, name=title, vertex=vertex.digest, started=vertex.started
        )

        def count(size: int) -> None:
            status.current += size
            status.timestamp.CopyFrom(self._stream.now())
            self._stream.send(statuses=[status])

        yield count
        status.completed.CopyFrom(self._stream.now())
        status.timestamp.CopyFrom(status.completed)
        self._stream.send(statuses=[status])

    async def step_started(self, step: BuildStep) -> None:
        """Start the step's vertex. As in BuildKit, metadata-only steps get no vertex."""
        self._lines = step.lines
        if step.number_in_stage:
            width = len(str(step.count_in_stage))
            position = f"{step.number_in_stage:{width}}/{step.count_in_stage}"
            stage = f"{step.stage} " if step.stage else ""
            self.start(f"[{stage}{position}] {step.text}")

    async def step_ended(self, *, is_cached: bool = False, error: str = "") -> None:
        if error:
            self._stream.failed_lines = self._lines
        self.finish(is_cached=is_cached, error=error)

    async def step_cancelled(self) -> None:
        self.finish(error=_CANCELLED)

    async def write(self, text: str) -> None:
        """Ignore the classic builder's messages: vertices carry the same information."""

    async def warn(self, text: str) -> None:
        vertex = self._vertex.digest if self._vertex is not None else self._stream.first_vertex
        warning = control_pb2.VertexWarning(vertex=vertex, level=1, short=text.encode())
        self._stream.send(warnings=[warning])

    async def write_command_output(self, text: str, *, is_error: bool) -> None:
        if self._vertex is None:
            return
        line = control_pb2.VertexLog(
            vertex=self._vertex.digest,
            timestamp=self._stream.now(),
            stream=_STDERR if is_error else _STDOUT,
            msg=text.encode(),
        )
        self._stream.send(logs=[line])

    async def stage_built(self, image_id: str) -> None:
        """Record the image for cache export; the client is sent only the final result."""
        self._stream.stage_images.append(image_id)

    async def pull_progress(self, step: Progress) -> None:
        if self._vertex is None or not step.layer:
            return
        status = control_pb2.VertexStatus(
            ID=f"{step.status} {step.layer}",
            vertex=self._vertex.digest,
            name=f"{step.status} {step.layer}",
            current=step.current,
            total=step.total,
            timestamp=self._stream.now(),
            started=self._vertex.started,
        )
        if step.current >= step.total:
            status.completed.CopyFrom(self._stream.now())
        self._stream.send(statuses=[status])
