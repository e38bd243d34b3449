"""The supervisor with trivial children and a real etcd: restarts, roles, locks, exit."""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.common.cluster.advertise import Advertised, save_choice
from shoal.common.host.daemon_problems import crashing_daemons
from shoal.common.host.mesh_file import mesh_device
from shoal.common.host.supervisor_messages import MACHINE_SHUTDOWN_SIGNAL, STOP_CONTAINERS_FILE
from tests.integration.supervisor.running import (
    RunningHost,
    command_line,
    environment,
    gone,
    host,
)
from tests.polling import eventually

pytestmark = pytest.mark.root
PROGRAMS = "tests.integration.supervisor.programs"


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The socket that receives the supervisor's notifications."""
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(10)
        yield listener


def etcd_command(port: int) -> list[str]:
    peer = f"http://127.0.0.1:{port}"
    return [
        "etcd",
        "--name=one",
        "--data-dir=data",
        "--listen-client-urls=unix://localhost:2379",
        "--advertise-client-urls=unix://localhost:2379",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=one={peer}",
    ]


def test_killed_child_is_restarted_once_without_delay(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        first = running.wait_pid("agent")
        os.kill(first, signal.SIGKILL)
        second = running.wait_pid("agent", first)
        assert running.ask("agent", {})["pids"] == [second, None, None]
        assert children_of(running.process.pid) == [second]
        [death] = running.events("child exited unexpectedly")
        assert (death["cause"], death["restart_in"]) == ("killed by SIGKILL", 0)


def test_exited_child_is_restarted_and_the_cause_is_logged(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        first = running.wait_pid("agent")
        running.ask("agent", {"exit": 3})
        second = running.wait_pid("agent", first)
        assert children_of(running.process.pid) == [second]
        assert running.events("child exited unexpectedly")[0]["cause"] == "exit status 3"


def test_manager_that_ends_on_purpose_is_restarted_without_a_crash(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        _, manager, _ = running.ask("agent", {"start_manager": True})["pids"]
        for _ in range(3):
            running.ask("manager", {"exit": 0})
            manager = running.wait_pid("manager", manager)
        assert not crashing_daemons(running.config.run)
        assert not running.events("child exited unexpectedly")


def test_only_the_agent_starts_and_stops_the_manager(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        _, manager, _ = running.ask("agent", {"start_manager": True})["pids"]
        assert running.ask("agent", {"start_manager": True})["pids"][1] == manager
        refused = running.ask("manager", {"stop_manager": True})
        assert refused == {
            "error": "the manager may not start or stop the manager: only the agent may"
        }
        assert running.ask("agent", {"stop_manager": True})["pids"][1] is None
        assert gone(manager)
        assert roles(running) == {"manager": False, "etcd": None}


def test_manager_and_etcd_wait_for_the_mesh_address(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.ask("agent", {"start_manager": True})
        running.ask("manager", {"start_etcd": etcd_command(21394)})
    config = running.config
    save_choice(config, Advertised(address="192.0.2.7", interface=mesh_device(config)))
    with host(tmp_path) as again:
        agent = again.wait_pid("agent")
        assert again.ask("agent", {"start_manager": True})["pids"] == [agent, None, None]
        save_choice(config, Advertised(address="127.0.0.1", interface=mesh_device(config)))
        assert again.wait_pid("manager") != again.wait_pid("etcd")
        assert again.pids()["agent"] == agent


def test_children_exit_with_killed_supervisor_and_restart_with_it(tmp_path: Path) -> None:
    port = 21384
    with host(tmp_path) as running:
        running.ask("agent", {"start_manager": True})
        before = running.ask("manager", {"start_etcd": etcd_command(port)})["pids"]
        assert None not in before
        running.kill()
        with host(tmp_path) as again:
            names = ("agent", "manager", "etcd")
            after = [again.wait_pid(name) for name in names]
            assert all(gone(pid, 0) for pid in before)
            assert not set(before) & set(after)
            assert len(children_of(again.process.pid)) == 3
            state = Path(again.config.state)
            assert state.joinpath("etcd").stat().st_mode & 0o777 == 0o700
            assert Path(f"/proc/{after[2]}/oom_score_adj").read_text() == lowest_oom_score()
            slack = [Path(f"/proc/{pid}/timerslack_ns").read_text().strip() for pid in after]
            # containers inherit the agent's value
            assert slack == ["50000", "50000", "1000000"]
            assert again.ask("manager", {"stop_etcd": True})["pids"][2] is None
            assert not state.joinpath("etcd").exists()
            assert roles(again) == {"manager": True, "etcd": None}


def test_held_etcd_starts_again_with_the_manager(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        etcd = running.ask("agent", {"start_etcd": etcd_command(21385)})["pids"][2]
        desired = roles(running)
        assert running.ask("agent", {"hold_etcd": True})["pids"][2] is None
        assert gone(etcd, 0)
        assert roles(running) == desired
        assert running.ask("agent", {"start_manager": True})["argv"] == etcd_command(21385)
        assert not gone(running.wait_pid("etcd", etcd), 0)


def test_killed_etcd_is_restarted_once(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        etcd = running.ask("agent", {"start_etcd": etcd_command(21385)})["pids"][2]
        again = running.ask("agent", {"start_etcd": etcd_command(21385)})["pids"][2]
        assert again == etcd
        os.kill(etcd, signal.SIGKILL)
        successor = running.wait_pid("etcd", etcd)
        other = running.ask("agent", {"start_etcd": [*etcd_command(21385), "--log-level=warn"]})
        assert other["pids"][2] not in (None, etcd, successor)
        assert gone(successor, 0)


def test_systemd_is_notified_when_the_agent_reports_ready(
    tmp_path: Path, systemd: socket.socket
) -> None:
    systemd.settimeout(5)
    with host(tmp_path / "host") as running:
        running.ask("agent", {"start_manager": True})
        etcd = running.ask("agent", {"start_etcd": etcd_command(21387)})["pids"][2]
        assert not any("NOTIFY_SOCKET" in variable for variable in environment(etcd))
        refused = running.ask("manager", {"ready": True})["error"]
        assert refused == (
            "the manager may not report that the host is ready: only the agent may"
        )
        assert running.ask("agent", {"ready": True}) == {}
        assert systemd.recv(100) == b"READY=1"  # the first notification


def test_stopping_supervisor_does_not_tell_systemd_that_it_is_ready(
    tmp_path: Path, systemd: socket.socket
) -> None:
    with host(tmp_path / "host") as running:
        running.ask("agent", {"ignore": signal.SIGTERM})
        running.process.terminate()
        eventually(lambda: running.events("supervisor stopping"))
        assert running.ask("agent", {"ready": True}) == {}
        running.ask("agent", {"exit": 0})
    assert b"READY=1" not in notifications(systemd)


def test_one_time_etcd_flags_are_dropped_on_restart(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        order = {"start_etcd": etcd_command(21386), "once": ["--force-new-cluster"]}
        first = running.ask("agent", order)["pids"][2]
        assert "--force-new-cluster" in command_line(first)
        os.kill(first, signal.SIGKILL)
        second = running.wait_pid("etcd", first)
        assert "--force-new-cluster" not in command_line(second)
        assert "--force-new-cluster" not in json.dumps(roles(running))


def test_missing_etcd_binary_is_reported_and_not_retried(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        reply = running.ask("agent", {"start_etcd": ["/nonexistent/etcd"]})
        assert "etcd cannot be started" in reply["error"]
        assert roles(running) == {"manager": False, "etcd": None}
        assert len(children_of(running.process.pid)) == 1


def test_a_second_host_on_the_same_state_is_refused(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.wait_pid("agent")
        second = RunningHost(running.config)
        assert second.process.wait(10) == 1
        sentence = f"belongs to the host process {running.process.pid}, which is running"
        assert sentence in running.log.read_text()
        assert len(children_of(running.process.pid)) == 1


def test_terminated_supervisor_stops_its_children_in_order(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.ask("agent", {"start_manager": True})
        running.ask("agent", {"start_etcd": etcd_command(21387)})
        pids = [pid for pid in running.pids().values() if pid]
        running.end()
        assert running.process.returncode == 0
        assert all(gone(pid, 0) for pid in pids)
        ended = running.events("child exited")
        assert [line["child"] for line in ended] == ["manager", "agent", "etcd"]
        assert not (Path(running.config.run) / "pids.json").exists()


def test_stopping_supervisor_answers_its_children_but_starts_none(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        pids = running.ask("agent", {"start_manager": True})["pids"]
        running.ask("manager", {"ignore": signal.SIGTERM})
        running.process.terminate()
        eventually(lambda: running.events("supervisor stopping"))
        assert running.ask("manager", {"status": True}) == {"pids": pids, "argv": []}
        assert running.ask("agent", {"keep": "late"}) == {}
        assert running.ask("agent", {"take": True}) == {"late": "late"}
        assert running.ask("agent", {"drop": "late"}) == {}
        assert running.ask("agent", {"ready": True}) == {}
        for order in ({"start_manager": True}, {"start_etcd": ["true"]}, {"stop_etcd": True}):
            assert running.ask("agent", order) == {"error": "the host process is shutting down"}
        os.kill(running.wait_pid("manager"), signal.SIGKILL)
        assert running.process.wait(30) == 0


@pytest.mark.parametrize(
    ("state", "cause", "said"),
    [
        ("running", "killed by SIGTERM", set()),
        ("stopping", "killed by SIGPWR", {b"EXTEND_TIMEOUT_USEC"}),
    ],
)
def test_agent_stop_signal_shows_whether_the_machine_shuts_down(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    systemd: socket.socket,
    state: str,
    cause: str,
    said: set[bytes],
) -> None:
    """On shutdown the agent stops its containers, and systemd waits for it."""
    program = tmp_path / "systemctl"
    program.write_text(f"#!/bin/sh\necho {state}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with host(tmp_path / "host") as running:
        running.wait_pid("agent")
        running.end()
        assert [line["cause"] for line in running.events("child exited")] == [cause]
    assert {line.partition(b"=")[0] for line in notifications(systemd)} == said


def test_manager_outlives_the_agent_when_the_machine_shuts_down(tmp_path: Path) -> None:
    """The agent's tasks move meanwhile, so it needs its manager and its descriptors."""
    with host(tmp_path) as running:
        running.ask("agent", {"start_manager": True})
        running.ask("agent", {"start_etcd": etcd_command(21388)})
        running.ask("agent", {"ignore": MACHINE_SHUTDOWN_SIGNAL})
        Path(running.config.run, STOP_CONTAINERS_FILE).touch()
        running.process.terminate()
        while running.ask("agent", {"need_time": 600}):
            pass
        assert running.ask("agent", {"keep": "dns"}) == {}
        assert running.events("child exited") == []
        running.ask("agent", {"exit": 0})
        running.process.wait(30)
        ended = running.events("child exited")
        assert [line["child"] for line in ended] == ["agent", "manager", "etcd"]


def test_agent_can_extend_the_systemd_stop_timeout(
    tmp_path: Path, systemd: socket.socket
) -> None:
    with host(tmp_path / "host") as running:
        running.ask("agent", {"ignore": MACHINE_SHUTDOWN_SIGNAL})
        assert "not shutting down" in running.ask("agent", {"need_time": 600})["error"]
        Path(running.config.run, STOP_CONTAINERS_FILE).touch()
        running.process.terminate()
        assert systemd.recv(100) == b"EXTEND_TIMEOUT_USEC=220000000"
        assert running.ask("agent", {"need_time": 600}) == {}
        assert systemd.recv(100) == b"EXTEND_TIMEOUT_USEC=640000000"
        running.ask("agent", {"exit": 0})


def test_kept_descriptors_outlive_the_agent(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        first = running.wait_pid("agent")
        for number in range(300):
            assert running.ask("agent", {"keep": f"dns-{number:03}"}) == {}
        running.ask("agent", {"drop": "dns-007"})
        os.kill(first, signal.SIGKILL)
        running.wait_pid("agent", first)
        taken = running.ask("agent", {"take": True})
        assert taken == {f"dns-{n:03}": f"dns-{n:03}" for n in range(300) if n != 7}


def test_missing_module_is_named_in_the_error(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.wait_pid("agent")
        running.end()
        broken = RunningHost(running.config, manager="manager.absent")
        assert broken.process.wait(10) == 1
        assert "module manager.absent cannot be imported" in running.log.read_text()


def test_preloaded_module_that_starts_threads_is_rejected(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        running.wait_pid("agent")
        running.end()
        broken = RunningHost(running.config, shared=[f"{PROGRAMS}.threaded"])
        assert broken.process.wait(10) == 1
        assert f"importing {PROGRAMS}.threaded started 1 threads" in running.log.read_text()


def notifications(systemd: socket.socket) -> list[bytes]:
    """Return what has arrived so far."""
    systemd.sendto(b"end", systemd.getsockname())
    return list(iter(lambda: systemd.recv(100), b"end"))


def roles(running: RunningHost) -> object:
    return json.loads((Path(running.config.state) / "roles.json").read_bytes())


def children_of(pid: int) -> list[int]:
    text = Path(f"/proc/{pid}/task/{pid}/children").read_text()
    return sorted(int(child) for child in text.split())


def lowest_oom_score() -> str:
    """Return the result of setting -900, which needs CAP_SYS_RESOURCE."""
    script = "echo -900 2>/dev/null >/proc/self/oom_score_adj; cat /proc/self/oom_score_adj"
    return subprocess.run(["sh", "-c", script], capture_output=True, text=True).stdout
