"""Turns BuildKit's status messages into events. Pure."""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import Any

from shoal.cli.build.events import BuildEvent, BuildWarning, Output, Step, StepState, Transfer

_KEPT_LINES, _MAX_LINE = 20, 1 << 16
_CANCELLED = "context canceled"


class Progress:
    """The progress of one build. `last_lines` is the output of the last failed step."""

    def __init__(self) -> None:
        self.last_lines: Sequence[str] = ()
        self._numbers: dict[str, int] = {}
        self._unfinished: dict[int, bytes] = {}
        self._lines: defaultdict[int, deque[str]] = defaultdict(
            lambda: deque(maxlen=_KEPT_LINES)
        )

    def events(self, update: Any) -> Iterator[BuildEvent]:
        """Yield the events of a `StatusResponse`."""
        for log in update.logs:
            yield from self._output(self._number(log.vertex), log.msg)
        for status in update.statuses:
            yield Transfer(
                self._number(status.vertex), status.name, status.current, status.total
            )
        for warning in update.warnings:
            yield BuildWarning(warning.short.decode(errors="replace"))
        for vertex in update.vertexes:
            number, state = self._number(vertex.digest), _state(vertex)
            if state != "running" and self._unfinished.get(number):
                yield from self._output(number, b"\n")
            if state == "failed":
                self.last_lines = self._lines[number]
            yield Step(number, vertex.name, state)

    def _number(self, digest: str) -> int:
        return self._numbers.setdefault(digest, len(self._numbers) + 1)

    def _output(self, number: int, data: bytes) -> Iterator[Output]:
        *lines, rest = (self._unfinished.get(number, b"") + data).split(b"\n")
        self._unfinished[number] = rest[-_MAX_LINE:]
        for line in lines:
            # Keep only the last state of a progress bar that redraws its line.
            text = line.rstrip(b"\r").rpartition(b"\r")[2].decode(errors="replace")
            self._lines[number].append(text)
            yield Output(number, text)


def _state(vertex: Any) -> StepState:
    if vertex.error:
        return "cancelled" if vertex.error == _CANCELLED else "failed"
    if not vertex.HasField("completed"):
        return "running"
    return "cached" if vertex.cached else "done"
