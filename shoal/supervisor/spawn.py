"""Create child processes: by fork for agent and manager, by fork and exec for etcd.

A child is killed when the supervisor dies (parent-death signal). It has a process group of its
own, so that Ctrl-C reaches only the supervisor, which then stops its children in order. Signal
handlers are reset and stdin is empty. The calling process must have no threads.
"""

import contextlib
import os
import signal
import sys
import traceback
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from shoal.common.linux import libc
from shoal.supervisor.last_error import write_exception

_STDERR = 2
_PR_SET_NAME = 15
_PR_SET_TIMERSLACK = 29
# When a Go program wakes up, it polls every 20 microseconds for a while, which is a third of
# the CPU time of an idle etcd. Its own timers are 100 ms apart, so a millisecond does no harm.
_TIMER_SLACK_NANOSECONDS = 1_000_000
# Just above the kernel's "never kill" (-1000), below typical values for databases and sshd.
_OOM_SCORE = -900


def fork_program(name: str, run: Callable[[], int | None], errors: int) -> int:
    """Fork a child that calls `run` and exits with its result; return the child's pid.

    An exception that ends the child is also written to the descriptor `errors`.
    """
    parent = os.getpid()
    pid = _fork()
    if pid:
        return pid
    status = 1
    try:
        _set_up_child(name, parent)
        status = run() or 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
        if isinstance(end.code, str):
            write_exception(errors, end)
    except BaseException as error:  # noqa: BLE001 - it must not return into the supervisor
        write_exception(errors, error)
        traceback.print_exc()
    finally:
        _exit(status)


def fork_detached(name: str, run: Callable[[], None], keep: Collection[int]) -> None:
    """Call `run` in a process that is no child, and outlives the supervisor.

    It has only the standard descriptors and those in `keep`, and so holds no lock.
    """

    def fork_again() -> None:
        for descriptor in {int(entry) for entry in os.listdir("/proc/self/fd")} - {*keep}:
            if descriptor > _STDERR:
                os.closerange(descriptor, descriptor + 1)  # that of the listing is closed
        if os.fork() == 0:  # which clears the parent-death signal
            os.setsid()
            run()

    os.waitpid(fork_program(name, fork_again, _STDERR), 0)


def execute(
    name: str,
    argv: Sequence[str],
    env: Mapping[str, str],
    directory: Path,
    keep: Sequence[int],
    errors: int,
) -> int:
    """Fork and execute a program, protected from the OOM killer; return its pid.

    It gets 1 ms of timer slack, to coalesce wake-ups. The descriptors in `keep` stay open in
    the program, and `errors` becomes its standard error.

    Raises:
        OSError: the program cannot be executed.
    """
    parent = os.getpid()
    environment = {**os.environ, **env}
    reader, writer = os.pipe2(os.O_CLOEXEC)
    try:
        pid = _fork()
    except BaseException:
        os.close(reader)
        os.close(writer)
        raise
    if pid:
        os.close(writer)
        if error_number := _read_error_number(reader):
            os.waitpid(pid, 0)
            raise OSError(error_number, os.strerror(error_number), argv[0])
        return pid
    try:
        _set_up_child(name, parent)
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        os.dup2(errors, 2)
        os.chdir(directory)
        _protect_from_oom_killer()
        libc.LIBC.prctl(_PR_SET_TIMERSLACK, _TIMER_SLACK_NANOSECONDS, 0, 0, 0)
        for descriptor in keep:
            os.set_inheritable(descriptor, True)
        os.execvpe(argv[0], list(argv), environment)  # noqa: S606 - no shell wanted
    except OSError as error:
        os.write(writer, str(error.errno).encode())
    finally:
        _exit(127)


def _read_error_number(reader: int) -> int:
    """Wait until the child executes its program (0) or fails to, and close the pipe."""
    try:
        return int(os.read(reader, 16) or 0)
    except OSError:  # the child exists, and must be supervised: its exit shows a failure
        return 0
    finally:
        os.close(reader)


def _fork() -> int:
    """Fork; signals stay blocked in the child until `_set_up_child`.

    A signal before that would run the supervisor's handlers in the child and be lost.
    """
    _flush_output()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    pid = None
    try:
        pid = os.fork()
    finally:
        if pid != 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return pid


def _flush_output() -> None:
    """Write buffered output before a fork or exit, or both processes would write it.

    Errors are ignored: a full disk must not prevent either.
    """
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            stream.flush()


def _set_up_child(name: str, parent: int) -> None:
    libc.die_with_parent()
    if os.getppid() != parent:  # the supervisor died before the line above took effect
        os._exit(1)
    libc.LIBC.prctl(_PR_SET_NAME, name.encode()[:15], 0, 0, 0)
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    os.setpgid(0, 0)
    nothing = os.open("/dev/null", os.O_RDONLY)
    os.dup2(nothing, 0)
    os.close(nothing)


def _protect_from_oom_killer() -> None:
    """Lower the OOM score; without privileges (in tests, in a container) this is skipped."""
    with contextlib.suppress(PermissionError):
        Path("/proc/self/oom_score_adj").write_text(str(_OOM_SCORE))


def _exit(status: int) -> NoReturn:
    _flush_output()
    os._exit(status)
