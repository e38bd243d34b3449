"""Turns the output of a job's container into events: printable, masked and bounded."""

from collections import deque
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from agent.runtime.runtime import STDERR, STDOUT
from shoal.common.clock import Clock
from shoal.common.error_text import printable, printable_lines, shortened
from shoal.common.masked_text import MASK, TextMask, mask_passwords
from shoal.model.errors import ResourceExhausted
from shoal.model.git import limits
from shoal.model.git.jobs import DeployCommit, Failed, GitEvent, GitJob, GitResult, LogLine

_LINE_BYTES = {STDOUT: 8 << 20, STDERR: 64 << 10}
_LAST_LINES = 100
_LINE_OVERHEAD = 50


class JobOutput:
    """Collects output until `take`. A log over the limit loses its middle."""

    def __init__(self, job: GitJob, clock: Clock, changed: Callable[[], None]) -> None:
        self.result: GitResult | None = None
        self._clock = clock
        self._changed = changed
        token = job.work.token if isinstance(job.work, DeployCommit) else ""
        secrets = (token, job.remote.password, *job.remote.private_key.splitlines())
        self._mask = TextMask(dict.fromkeys(secrets, MASK), everywhere=True)
        self._unfinished = {STDOUT: b"", STDERR: b""}
        self._lines: list[LogLine] = []
        self._last: deque[LogLine] = deque(maxlen=_LAST_LINES)
        self._size = 0
        self._facts = GitEvent()

    def feed(self, stream: int, data: bytes) -> None:
        *lines, rest = (self._unfinished[stream] + data).split(b"\n")
        if stream == STDOUT and len(rest) > _LINE_BYTES[stream]:
            raise ResourceExhausted("the git server's response is too large")
        self._unfinished[stream] = rest[: _LINE_BYTES[stream]]
        for line in lines:
            if stream == STDERR:
                self._log(line.decode(errors="replace"))
            else:
                event = msgspec.json.decode(line, type=GitEvent)
                commit = event.commit or self._facts.commit
                inputs = event.inputs or self._facts.inputs
                self._facts, self.result = GitEvent(commit=commit, inputs=inputs), event.result
        if self._lines or self._facts.commit or self._facts.inputs:
            self._changed()

    def take(self) -> GitEvent:
        """Return what is new, except the result."""
        event = replace(self._facts, lines=tuple(self._lines))
        self._lines, self._facts = [], GitEvent()
        return event

    def last_event(self, result: GitResult) -> GitEvent:
        if isinstance(result, Failed):
            message = "; ".join(self._masked(result.message).splitlines())
            result = replace(result, message=printable(message))
        self._lines += self._last
        return replace(self.take(), result=result)

    def _log(self, text: str) -> None:
        text = shortened(printable_lines(self._masked(text).rstrip().expandtabs()))
        line = LogLine(self._clock.now(), text)
        was_full = self._size > limits.LOG_BYTES
        self._size += len(text.encode()) + _LINE_OVERHEAD
        if self._size > limits.LOG_BYTES:
            self._last.append(line)
            notice = f"The log is too long: only its last {_LAST_LINES} lines will follow."
            line = replace(line, text=notice)
        if not was_full:
            self._lines.append(line)

    def _masked(self, text: str) -> str:
        return mask_passwords(self._mask.apply(text))
