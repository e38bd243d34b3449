"""Receives a child's last error through a pipe, as the cause of its crash.

A forked program writes only the exception that ends it. etcd writes its whole log, which is
passed on to the supervisor's own.
"""

import contextlib
import os
import sys
import traceback

import msgspec

from shoal.common.error_text import printable

_CHUNK = 1 << 16
_MAX_ERROR = 600
_GO_FAILURES = ("panic: ", "fatal error: ", "unexpected fault address")
_MEMBER_REMOVED = ("server error", "the member has been permanently removed from the cluster")


class _EtcdEntry(msgspec.Struct):
    level: str
    msg: str
    error: str = ""


class Ending(msgspec.Struct, frozen=True):
    """What a process wrote before it exited.

    Attributes:
        error: "" if it reported none.
        is_removed_member: etcd stopped because its member was removed from the cluster.
    """

    error: str
    is_removed_member: bool


class LastError:
    """A pipe that outlives the child's processes. Call `read` when `reader` is readable."""

    def __init__(self, *, is_log: bool) -> None:
        self.reader, self.writer = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(self.reader, False)
        self._is_log = is_log
        self._unfinished = b""
        self._last = self._fatal = ""
        self._is_removed_member = False

    def read(self) -> None:
        """Read what the pipe holds, without waiting."""
        try:
            data = os.read(self.reader, _CHUNK)
        except BlockingIOError:
            return
        *lines, self._unfinished = (self._unfinished + data).split(b"\n")
        if len(self._unfinished) > _CHUNK:
            lines, self._unfinished = [*lines, self._unfinished], b""
        self._add(lines)

    def take(self) -> Ending:
        """Return what the process that has exited wrote."""
        with contextlib.suppress(OSError):  # the exit counts without its cause, too
            self.read()
        self._add([self._unfinished] if self._unfinished else [])
        error = self._fatal or self._last
        ending = Ending(printable(error[:_MAX_ERROR]), self._is_removed_member)
        self._unfinished, self._last, self._fatal = b"", "", ""
        self._is_removed_member = False
        return ending

    def _add(self, lines: list[bytes]) -> None:
        if self._is_log and lines:
            with contextlib.suppress(OSError):  # a full disk must not stop the supervisor
                os.write(sys.stderr.fileno(), b"\n".join(lines) + b"\n")
        for line in filter(bytes.strip, lines):
            try:
                entry = msgspec.json.decode(line, type=_EtcdEntry)
            except msgspec.DecodeError, UnicodeDecodeError:
                self._last = line.decode(errors="replace").strip()
                is_fatal = self._last.startswith(_GO_FAILURES)
            else:
                if (entry.msg, entry.error) == _MEMBER_REMOVED:
                    self._is_removed_member = True
                if entry.level == "warn":  # routine, and no cause of a crash
                    continue
                self._last = f"{entry.msg}: {entry.error}" if entry.error else entry.msg
                is_fatal = entry.level in ("panic", "fatal")
            if is_fatal and not self._fatal:  # a stack trace follows
                self._fatal = self._last


def write_exception(descriptor: int, error: BaseException) -> None:
    """Write one line about the exception that ends a forked program."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    text = " ".join(f"{type(error).__name__}: {error}".split())[: _MAX_ERROR - 100]
    for frame in traceback.extract_tb(error.__traceback__)[-1:]:
        text += f", at {'/'.join(frame.filename.split('/')[-2:])}:{frame.lineno}"
    os.write(descriptor, f"{text}\n".encode(errors="replace"))
