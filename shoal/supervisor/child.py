"""Start, watch, restart and stop one child process.

Nothing here blocks: the supervisor's loop calls `handle_exit` once `has_exited`, and `tick` at
`deadline`. Only this class reaps the process, so its pid is never another process's.
"""

import os
import signal
from collections.abc import Callable

import structlog

from shoal.common.aio.pulse import Pulse
from shoal.common.clock import monotonic
from shoal.supervisor.crash_record import CrashRecord
from shoal.supervisor.hang_watch import HUNG_SECONDS, HangWatch
from shoal.supervisor.host_errors import HOST_ERRORS, is_shortage
from shoal.supervisor.last_error import LastError

_log = structlog.get_logger("shoal.supervisor")

# A child that exits after running this long is restarted without delay.
_HEALTHY_SECONDS = 10.0
_FIRST_DELAY = 0.1
_MAX_DELAY = 5.0
STOP_SECONDS = 10.0
_OUT_OF_MEMORY = "possibly out of memory"
_PATIENCE_IN_CRASH_LOOP = 4
"""A child that keeps failing may hang this many times as long, in case it is only slow."""


def restart_delay(failures: int) -> float:
    """Return the seconds before the next start, after this many early failures in a row."""
    if failures <= 1:
        return 0.0
    return min(_MAX_DELAY, _FIRST_DELAY * 2.0 ** min(failures - 2, 10))


class Child:
    """A supervised program with at most one process, controlled by `start` and `stop`.

    `spawn` creates the process and returns its pid, or raises OSError. A process with a
    `pulse` is killed and restarted if it hangs. With `may_exit`, the exit status 0 and the
    exit of a removed etcd member are no crash, although the program is restarted.

    Attributes:
        is_ready: the process has reported that it serves.
        fails_to_serve: the last process ended by itself, or before it was ready.
    """

    def __init__(
        self,
        name: str,
        spawn: Callable[[], int],
        crashes: CrashRecord,
        last_error: LastError,
        pulse: Pulse | None = None,
        *,
        may_exit: bool = False,
    ) -> None:
        self.name = name
        self.crashes = crashes
        self.last_error = last_error
        self.is_ready = False
        self.fails_to_serve = False
        self.pid: int | None = None
        self.pulse = pulse
        self._watch: HangWatch | None = None
        self._hang = ""
        self._spawn = spawn
        self._may_exit = may_exit
        self._wanted = False
        self._is_held = False
        self._stopping = False
        self._failures = 0
        self._started = 0.0
        self._next_tick: float | None = None
        self._on_stopped: list[Callable[[], None]] = []

    def start(self, then: Callable[[str], None]) -> None:
        """Start the program; call `then` with "" on success or with the error.

        If the host lacks a resource, the start counts as a success and is retried. After
        other errors it is not; the caller may try again.
        """
        if self._stopping:
            self._on_stopped.append(lambda: self.start(then))
            return
        if self.pid is None and not self._is_held:
            try:
                self._start_process()
            except HOST_ERRORS as error:
                if not is_shortage(error):
                    self._next_tick = None
                    self._wanted = False
                    then(f"{self.name} cannot be started: {error}")
                    return
                self._retry_start(error)
        self._wanted = True
        then("")

    def start_supervised(self) -> None:
        """Start the program, retrying on failure."""
        self._wanted = True
        if self.pid is None and not self._is_held:
            self._restart()

    def hold(self, *, is_held: bool) -> None:
        """Postpone the program's first start while `is_held`."""
        was_held, self._is_held = self._is_held, is_held
        if was_held and not is_held and self._wanted:
            self.start_supervised()

    def stop(
        self,
        then: Callable[[], None],
        number: signal.Signals = signal.SIGTERM,
        limit: float = STOP_SECONDS,
    ) -> None:
        """Stop the program, and call `then` once its process has exited.

        It gets the signal `number`, and is killed after `limit` seconds.
        """
        self._wanted = False
        if self.pid is None:
            self._next_tick = None
            self._failures = 0
            self.crashes.clear()
            then()
            return
        self._on_stopped.append(then)
        if not self._stopping:
            self._stopping = True
            self._next_tick = monotonic() + limit
            self._watch = None
            os.kill(self.pid, number)

    def postpone_kill(self, seconds: float) -> None:
        """Give a stopping program `seconds` more before it is killed."""
        if self._stopping:
            self._next_tick = monotonic() + seconds

    @property
    def is_serving(self) -> bool:
        """Whether the process is ready, is not being stopped, and does not stand still."""
        return self.is_ready and self._watch is not None and self._watch.is_beating

    @property
    def deadline(self) -> float | None:
        """The monotonic time at which `tick` must be called next."""
        due = (self._next_tick, self._watch.deadline if self._watch else None)
        return min((time for time in due if time is not None), default=None)

    def tick(self) -> None:
        """Restart the process, kill it, or count it as steady, if its deadline has passed."""
        self._kill_if_hung()
        if self._next_tick is None or monotonic() < self._next_tick:
            return
        self._next_tick = None
        if self.pid is None:
            self._restart()
        elif self._watch is not None and not self._watch.is_beating:
            self._next_tick = self._watch.deadline
        elif not self._stopping:
            self.crashes.clear()
        else:
            _log.warning(
                "child killed after the time limit for stopping", child=self.name, pid=self.pid
            )
            os.kill(self.pid, signal.SIGKILL)

    def _kill_if_hung(self) -> None:
        watch = self._watch
        if self.pid is None or watch is None or monotonic() < watch.deadline:
            return
        watch.check()
        patience = 1 if self.crashes.problem is None else _PATIENCE_IN_CRASH_LOOP
        if watch.seconds >= HUNG_SECONDS * patience:
            os.kill(self.pid, signal.SIGKILL)  # first, because the log may block
            self._hang, self._watch, self._next_tick = watch.cause, None, None
            _log.error("hung child killed", child=self.name, pid=self.pid, cause=self._hang)

    def has_exited(self) -> bool:
        """Whether the process waits for `handle_exit`."""
        flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
        return self.pid is not None and os.waitid(os.P_PID, self.pid, flags) is not None

    def handle_exit(self) -> None:
        """Reap the process and, unless it was stopped, restart it with backoff."""
        if self.pid is None:
            return
        result = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG)
        if result is None:
            return
        lifetime = monotonic() - self._started
        log = _log.bind(
            child=self.name,
            pid=self.pid,
            cause=_describe_exit(result),
            lifetime=round(lifetime, 3),
        )
        self.pid, self._watch, self._next_tick = None, None, None
        hang, self._hang = self._hang, ""
        ending, was_ready, self.is_ready = self.last_error.take(), self.is_ready, False
        if self._stopping or not self._wanted:
            self._finish_stop(log)
            return
        was_killed = result.si_code == os.CLD_KILLED and result.si_status == signal.SIGKILL
        self.fails_to_serve = not (was_ready and was_killed)
        # Since 3.5.18, a removed member that is started again can exit with 1.
        is_crash = not (self._may_exit and (result.si_status == 0 or ending.is_removed_member))
        if hang:
            self.crashes.add("killed because it hung", hang, lifetime)
        elif is_crash:
            cause = _OUT_OF_MEMORY if was_killed else ending.error
            self.crashes.add(_describe_exit(result), cause, lifetime)
        keeps_hanging = hang and self.crashes.problem is not None
        was_healthy = lifetime >= _HEALTHY_SECONDS and not keeps_hanging
        self._failures = 1 if was_healthy else self._failures + 1
        delay = restart_delay(self._failures)
        if is_crash:
            log.error("child exited unexpectedly", restart_in=delay)
        else:
            log.info("child exited", restart_in=delay)
        self._next_tick = monotonic() + delay
        self.tick()

    def _finish_stop(self, log: structlog.typing.FilteringBoundLogger) -> None:
        log.info("child exited")
        self._stopping = False
        self._failures = 0
        self.crashes.clear()
        waiting, self._on_stopped = self._on_stopped, []
        for then in waiting:
            then()

    def _restart(self) -> None:
        try:
            self._start_process()
        except HOST_ERRORS as error:
            self._retry_start(error)

    def _retry_start(self, error: BaseException) -> None:
        self._failures += 1
        self.fails_to_serve = True
        delay, cause = restart_delay(self._failures), str(error) or repr(error)
        self._next_tick = monotonic() + delay
        self.crashes.add("not started", cause, 0)
        _log.error("child cannot be started", child=self.name, cause=cause, restart_in=delay)

    def _start_process(self) -> None:
        if self.pulse is not None:
            self.pulse.count = 0
        self.pid = self._spawn()
        self._watch = HangWatch(self.pid, self.pulse) if self.pulse else None
        self._started = monotonic()
        self._next_tick = None
        if self.crashes.problem is not None:
            self._next_tick = self._started + self.crashes.steady_seconds
        _log.info("child started", child=self.name, pid=self.pid)


def _describe_exit(result: os.waitid_result) -> str:
    if result.si_code == os.CLD_EXITED:
        return f"exit status {result.si_status}"
    names = {number.value: number.name for number in signal.Signals}
    name = names.get(result.si_status, f"signal {result.si_status}")
    return f"killed by {name}" + (", core dumped" if result.si_code == os.CLD_DUMPED else "")
