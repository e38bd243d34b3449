"""Short errors of one sandbox host.

Each function injects an error, ends it, and returns the evidence that it has hit something.
It returns "" if it has not, and then does not count.
"""

import os
import random
import resource
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from shoal.cli.sandbox import processes
from shoal.cli.sandbox.plan import HostPlan
from tests.faults.error_hosts import RUNTIME_HITS
from tests.polling import eventually

_HIT_SECONDS = 6
_INJECTED = "(INJECTED)"
_FORKS = "?fork,?vfork,clone,clone3"
# System calls, their error, and the highest number of the call that fails.
_SOCKET_CALLS = (
    ("accept4", "ENOMEM", 2),
    ("sendto,sendmsg", "ENOBUFS", 15),
    ("recvfrom,recvmsg", "ENOMEM", 15),
    ("epoll_ctl", "ENOMEM", 10),
)
_AGENT_CALLS = (
    *_SOCKET_CALLS,
    ("openat", "ENOMEM", 60),
    ("openat", "EIO", 15),
    ("read", "EIO", 40),
    ("write", "ENOSPC", 20),
    ("getdents64", "EIO", 8),
    ("?unlink,unlinkat", "EIO", 6),
    ("?rename,?renameat,renameat2", "EIO", 3),
    ("?mkdir,mkdirat", "ENOSPC", 6),
    ("?rmdir,unlinkat", "EBUSY", 3),
    ("fsync,fdatasync", "EIO", 2),
    ("mount,fsmount,move_mount", "ENOMEM", 2),
    ("umount2", "EBUSY", 2),
    ("unshare,setns", "ENOMEM", 2),
    ("inotify_add_watch", "ENOSPC", 2),
    ("pidfd_open", "ENOMEM", 3),
    ("socket,socketpair,pipe2", "ENFILE", 4),
    (_FORKS, "EAGAIN", 3),
)


@dataclass(frozen=True)
class Target:
    """A host, the directory of its runtime's switches, and its random numbers."""

    host: HostPlan
    switches: Path
    chance: random.Random

    def daemon(self, *names: str) -> tuple[str, int]:
        """Choose a running daemon, or raise `ProcessLookupError`."""
        running = processes.daemons(self.host)
        if not (found := [name for name in names if name in running]):
            raise ProcessLookupError(names)
        name = self.chance.choice(found)
        return name, running[name]

    def seconds(self) -> float:
        return self.chance.uniform(1, 4)


def _await_hit(look: Callable[[], object]) -> None:
    with suppress(AssertionError):  # the caller finds no evidence
        eventually(look, seconds=_HIT_SECONDS, pause=0.02)


@contextmanager
def traced(pid: int, calls: str, mark: str, *flags: str) -> Iterator[Callable[[], list[str]]]:
    """Attach strace to a daemon's threads; yield a reader of the failed calls with `mark`."""
    threads = ",".join(os.listdir(f"/proc/{pid}/task"))
    with tempfile.NamedTemporaryFile() as file:
        trace = Path(file.name)
        command = ["strace", "-yZ", "-o", trace, "-p", threads, f"--trace={calls}", *flags]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
            try:
                said = tracer.stderr.readline()
                if not processes.is_alive(pid):
                    raise ProcessLookupError(pid)
                assert "attached" in said, f"strace cannot trace process {pid}: {said}"
                yield lambda: [line for line in trace.read_text().splitlines() if mark in line]
            finally:
                tracer.terminate()
                tracer.communicate()


def _evidence(name: str, hits: list[str]) -> str:
    return f"{name}, {len(hits)} calls: {' | '.join(hits[:5])}" if hits else ""


def failed_call(target: Target) -> str:
    name, pid = target.daemon("agent", "agent", "manager")
    calls, error, last = target.chance.choice(
        _AGENT_CALLS if name == "agent" else _SOCKET_CALLS
    )
    inject = f"--inject={calls}:error={error}:when={target.chance.randint(1, last)}"
    with traced(pid, calls, _INJECTED, inject) as hits:
        _await_hit(hits)
        return _evidence(name, hits())


def no_forks(target: Target) -> str:
    name, pid = target.daemon("agent", "agent", "host")
    with traced(pid, _FORKS, _INJECTED, f"--inject={_FORKS}:error=EAGAIN") as hits:
        if name == "host":  # the supervisor forks only to replace a child
            os.kill(target.daemon("agent")[1], signal.SIGKILL)
        _await_hit(hits)
        time.sleep(target.seconds())
        return _evidence(name, hits())


def no_descriptors(target: Target) -> str:
    name, pid = target.daemon("agent", "manager")
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    with traced(pid, "%desc,%network", "EMFILE") as hits:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        try:
            time.sleep(target.seconds())
        finally:
            with suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        return _evidence(name, hits())


def full_run_directory(target: Target) -> str:
    run = target.host.run
    assert os.path.ismount(run), f"{run} is not a file system of its own"
    name, pid = target.daemon("agent")
    before = os.statvfs(run)

    def resize(blocks: int) -> None:
        subprocess.run(["mount", "-o", f"remount,nr_blocks={blocks}", run], check=True)

    with traced(pid, "%desc,%file", "ENOSPC") as hits:
        resize(before.f_blocks - before.f_bfree + 8192)
        try:
            with tempfile.TemporaryFile(dir=run, buffering=0) as filler:
                for _ in range(round(target.seconds() / 0.02)):
                    with suppress(OSError):  # takes what the host has freed meanwhile
                        filler.write(bytes(8 << 20))
                    time.sleep(0.02)
        finally:
            resize(before.f_blocks)
        return _evidence(name, hits())


def broken_runtime(effects: tuple[str, ...], target: Target) -> str:
    verb = target.chance.choice(("create", "start", "exec", "delete"))
    switch = target.switches / f"{target.chance.choice(effects)}-{verb}"
    hits = target.switches / RUNTIME_HITS
    hits.write_text("")
    switch.touch()
    try:
        _await_hit(hits.read_text)
        time.sleep(target.seconds())
    finally:
        switch.unlink(missing_ok=True)
    return _evidence("runtime", hits.read_text().splitlines())


def killed_conmon(target: Target) -> str:
    own = processes.processes_of(target.host)
    files = sorted(target.host.run.glob("containers/*/conmon.pid"))
    for file in target.chance.sample(files, len(files)):
        if (pid := int(file.read_text() or 0)) in own:
            os.kill(pid, signal.SIGKILL)
            return f"container {file.parent.name}"
    return ""


def killed_daemon(target: Target) -> str:
    name, pid = target.daemon("agent", "manager", "etcd")
    os.kill(pid, signal.SIGKILL)
    return name


def frozen_daemon(target: Target) -> str:
    name, pid = target.daemon(*processes.DAEMONS)
    seconds = 2 * target.seconds()
    os.kill(pid, signal.SIGSTOP)
    try:
        time.sleep(seconds)
    finally:
        processes.send_signal(pid, signal.SIGCONT)
    return f"{name} for {seconds:.1f} s"


def busy_volume(target: Target) -> str:
    """Keep a mounted volume open, as a shell does whose working directory is there."""
    for data in filter(os.path.ismount, target.host.state.glob("volumes/*/_data")):
        held = os.open(data, os.O_RDONLY)
        try:
            with traced(target.daemon("agent")[1], "umount2", "EBUSY") as hits:
                _await_hit(hits)
                time.sleep(target.seconds())
                return _evidence("agent", hits())
        finally:
            os.close(held)
    return ""


HOST_ERRORS: dict[str, Callable[[Target], str]] = {
    "failed-call": failed_call,
    "no-forks": no_forks,
    "no-descriptors": no_descriptors,
    "full-run-directory": full_run_directory,
    "hung-runtime": partial(broken_runtime, ("hang", "stick")),
    "killed-runtime": partial(broken_runtime, ("die-before", "die-after")),
    "killed-conmon": killed_conmon,
    "killed-daemon": killed_daemon,
    "frozen-daemon": frozen_daemon,
    "busy-volume": busy_volume,
}
WEIGHTS = dict.fromkeys(HOST_ERRORS, 1) | {"failed-call": 9, "killed-runtime": 2}
