"""Sends the progress of a long operation as a stream of JSON objects."""

from collections.abc import Mapping
from typing import Any

from agent.images.image import Progress
from shoal.common.engine_http.call import Call, Stream


class ProgressStream:
    """A progress stream whose response is delayed until the registry has responded.

    As in Docker, an earlier error becomes an ordinary error response.
    """

    def __init__(self, call: Call, headers: Mapping[str, str] | None = None) -> None:
        self._headers = headers
        self._call = call
        self._pending: list[Progress] = []
        self.stream: Stream | None = None

    async def report(self, step: Progress) -> None:
        self._pending.append(step)
        if self.stream is not None or len(self._pending) > 1:
            await self.start_stream()

    async def start_stream(self) -> Stream:
        """Start the stream if needed, send all pending steps, and return it."""
        if self.stream is None:
            self.stream = await self._call.stream("application/json", self._headers)
        pending, self._pending = self._pending, []
        for step in pending:
            await self.stream.json(progress_of(step))
        return self.stream


def progress_of(step: Progress) -> dict[str, Any]:
    """Return a step of a pull as Docker's JSON."""
    shape: dict[str, Any] = {"status": step.status}
    if step.layer:
        shape["id"] = step.layer
        shape["progressDetail"] = (
            {"current": step.current, "total": step.total} if step.total else {}
        )
    return shape
