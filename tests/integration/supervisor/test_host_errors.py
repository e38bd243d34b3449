"""No short error of the host ends the supervisor, or leaves one of its children unstarted."""

import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from shoal.common.host.daemon_problems import crashing_daemons
from tests.integration.supervisor.running import RunningHost, command_line, gone, host
from tests.integration.supervisor.test_supervision import children_of
from tests.polling import eventually

pytestmark = pytest.mark.root
FORKS = "clone,clone3"
ETCD = ["sleep", "600"]


@contextmanager
def failing(running: RunningHost, calls: str, error: str, when: str = "1..2") -> Iterator[None]:
    """Let some of the supervisor's next calls fail. The block must make at least one."""
    trace = running.log.with_name("trace")
    command = ["strace", "-o", trace, "-p", str(running.process.pid)]
    command += [f"--trace={calls}", f"--inject={calls}:error={error}:when={when}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            assert "attached" in tracer.stderr.readline()
            yield
            eventually(lambda: "INJECTED" in trace.read_text(), details=running.log.read_text)
        finally:
            tracer.terminate()
            tracer.communicate()


def check_stops_on_sigterm(running: RunningHost) -> None:
    children = children_of(running.process.pid)
    running.process.terminate()
    assert running.process.wait(30) == 0
    assert all(map(gone, children))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("calls", "error"),
    [
        (FORKS, "ENOMEM"),
        ("socketpair", "EMFILE"),
        ("pipe2", "EMFILE"),
        ("openat", "EMFILE"),
        ("write", "ENOSPC"),
        ("read", "ENOMEM"),
        ("?rename,?renameat,renameat2", "ENOSPC"),
        ("?mkdir,mkdirat", "ENOSPC"),
        ("?unlink,unlinkat", "ENOMEM"),
        ("?stat,newfstatat", "ENOMEM"),
        ("?poll,ppoll", "ENOMEM"),
        ("recvmsg", "ENOMEM"),
        ("sendmsg", "ENOBUFS"),
    ],
)
def test_children_restart_although_a_call_fails(tmp_path: Path, calls: str, error: str) -> None:
    with host(tmp_path) as running:
        running.ask("agent", {"start_manager": True})
        running.ask("manager", {"start_etcd": ETCD})
        before = {name: running.wait_pid(name) for name in ("agent", "etcd")}
        with failing(running, calls, error):
            for pid in before.values():
                os.kill(pid, signal.SIGKILL)
            agent, etcd = (running.wait_pid(name, pid) for name, pid in before.items())
            assert running.ask("agent", {"stop_manager": True})["pids"] == [agent, None, etcd]
        assert sorted(children_of(running.process.pid)) == sorted((agent, etcd))
        check_stops_on_sigterm(running)


def test_requested_children_start_although_their_first_forks_fail(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.ask("agent", {})
        with failing(running, FORKS, "EAGAIN"):
            assert "error" not in running.ask("agent", {"start_manager": True})
            running.wait_pid("manager")
        with failing(running, FORKS, "EAGAIN"):
            assert "error" not in running.ask("manager", {"start_etcd": ETCD, "once": ["1"]})
            assert command_line(running.wait_pid("etcd"))[:3] == [*ETCD, "1"]


def test_crash_problem_ends_although_its_file_cannot_be_deleted_at_once(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.ask("agent", {"start_etcd": ["false"]})
        eventually(lambda: crashing_daemons(running.config.run))
        with failing(running, "?unlink,unlinkat", "EIO"):
            assert "error" not in running.ask("agent", {"hold_etcd": True})
            eventually(lambda: not crashing_daemons(running.config.run))


def test_systemd_learns_of_readiness_although_a_socket_cannot_be_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, host(tmp_path) as running:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(30)
        running.ask("agent", {})
        with failing(running, "socket", "EMFILE"):
            running.ask("agent", {"ready": True})
            assert systemd.recv(100) == b"READY=1"
