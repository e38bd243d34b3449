"""Standalone containers on one host through the Docker CLI, also across daemon crashes."""

import json
import os
import signal
from pathlib import Path

import pytest

from shoal.common.clock import SystemClock
from shoal.common.linux.libc import CAP_SYS_BOOT
from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

COUNT = "i=0; while true; do echo line $i; i=$((i+1)); sleep 0.1; done"


def test_run_rm_streams_io_and_removes_the_container(host: Cluster) -> None:
    assert host.docker("m1", "run", "--rm", "busybox", "echo", "hello") == "hello"
    assert host.docker("m1", "run", "-i", "--rm", "busybox", "cat", stdin="piped") == "piped"
    assert "exit status" in host.docker(
        "m1", "run", "--rm", "busybox", "nosuch", check=False
    ) or (
        "executable file not found"
        in host.docker("m1", "run", "--rm", "busybox", "nosuch", check=False)
    )
    assert host.docker("m1", "ps", "-aq") == ""


def test_exec_logs_and_stop(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "talks", "busybox", "sh", "-c", COUNT)
    assert host.docker("m1", "exec", "-i", "talks", "cat", stdin="in and out") == "in and out"
    eventually(lambda: host.docker("m1", "logs", "talks"), lambda text: "line 3" in text)
    host.docker("m1", "stop", "-t", "1", "talks")
    assert host.docker("m1", "inspect", "-f", "{{.State.Status}}", "talks") == "exited"
    host.docker("m1", "rm", "talks")


def test_log_driver_and_options_control_docker_logs(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "quiet", "--log-driver", "none", "busybox", "id")
    assert "does not support reading" in host.docker("m1", "logs", "quiet", check=False)
    details = ("--label", "team=a", "--log-opt", "labels=team", "--log-opt", "tag={{.Name}}")
    assert host.docker("m1", "run", "--name", "told", *details, "busybox", "echo", "x") == "x"
    assert host.docker("m1", "logs", "--details", "told") == "tag=told,team=a x"
    said = host.docker("m1", "run", "--log-opt", "nope=1", "busybox", "id", check=False)
    assert "unknown log opt 'nope' for json-file log driver" in said
    host.docker("m1", "rm", "-f", "quiet", "told")


@pytest.mark.slow
def test_logs_rotate_and_share_one_inotify_instance(host: Cluster) -> None:
    asked = ("max-size=20k", "max-file=2", "compress=true", "mode=non-blocking")
    limits = [word for option in asked for word in ("--log-opt", option)]
    count = "for i in $(seq 20); do seq ${i}000 ${i}999; sleep 0.1; done; sleep 600"
    names = [f"chatty{number}" for number in range(4)]
    for name in names:
        host.docker("m1", "run", "-d", "--name", name, *limits, "busybox", "sh", "-c", count)
    for name in names:
        last = eventually(
            lambda name=name: host.docker("m1", "logs", "-n", "1", name),  # type: ignore[misc]
            lambda line: line == "20999",
        )
        kept = host.docker("m1", "logs", name).splitlines()
        assert kept[-1] == last
        assert kept == [str(number) for number in range(21000 - len(kept), 21000)]
        assert len(kept) < 15000  # the oldest lines were rotated out
    held = Path(f"/proc/{host.pids('m1')['agent']}/fd").iterdir()
    instances = 0
    for descriptor in held:
        try:
            instances += os.readlink(descriptor) == "anon_inode:inotify"
        except FileNotFoundError:
            continue  # a client connection that has just closed
    assert instances == 1  # the limit is 128 per user
    host.docker("m1", "rm", "-f", *names)


def test_privileged_container_gets_host_capabilities_and_devices(host: Cluster) -> None:
    look = "grep CapEff /proc/self/status; ls /dev/loop-control"
    said = host.docker("m1", "run", "--rm", "--privileged", "busybox", "sh", "-c", look)
    own = Path(f"/proc/{host.pids('m1')['agent']}/status").read_text()
    bounding = next(line.split()[1] for line in own.splitlines() if line.startswith("CapBnd"))
    assert bounding in said
    assert said.endswith("/dev/loop-control") == Path("/dev/loop-control").exists()


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--privileged", "--cap-add=ALL", "--cap-add=SYS_BOOT"])
def test_container_starts_without_the_capability_to_reboot(host: Cluster, flag: str) -> None:
    name = host.docker("m1", "run", "-d", flag, "busybox", "sleep", "99")
    try:
        for more in ((), ("--privileged",)):
            said = host.docker("m1", "exec", *more, name, "grep", "CapBnd", "/proc/self/status")
            assert not int(said.split()[1], 16) >> CAP_SYS_BOOT & 1
    finally:
        host.docker("m1", "rm", "-f", name)


def test_a_volume_with_options_is_mounted_while_it_is_used(host: Cluster) -> None:
    options = ("-o", "type=tmpfs", "-o", "device=tmpfs", "-o", "o=size=1m")
    host.docker("m1", "volume", "create", *options, "quick")
    place = host.docker("m1", "volume", "inspect", "-f", "{{.Mountpoint}}", "quick")
    for name in ("one", "two"):
        host.docker(
            "m1", "run", "-d", "--name", name, "-v", "quick:/q", "busybox", "sleep", "60"
        )
    host.docker("m1", "exec", "one", "touch", "/q/from-one")
    host.docker("m1", "rm", "-f", "one")
    assert host.docker("m1", "exec", "two", "ls", "/q") == "from-one"
    host.docker("m1", "rm", "-f", "two")
    assert not os.listdir(place)
    host.docker("m1", "volume", "rm", "quick")


def test_containers_outlive_agent_and_host_process(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "lives", "busybox", "sh", "-c", COUNT)
    host.docker("m1", "run", "-d", "--name", "ends", "busybox", "sh", "-c", "sleep 2; exit 7")
    facts = "{{.State.Pid}} {{.State.StartedAt}}"
    before = host.docker("m1", "inspect", "-f", facts, "lives")
    agent = host.pids("m1")["agent"]
    assert agent is not None
    os.kill(agent, signal.SIGKILL)
    eventually(lambda: host.pids("m1")["agent"], lambda pid: pid not in (None, agent))
    eventually(
        lambda: host.docker("m1", "inspect", "-f", facts, "lives", check=False).strip(),
        lambda seen: seen == before,
    )
    host.sandbox("kill", "m1", "host")
    host.sandbox("start", "m1")
    assert host.docker("m1", "inspect", "-f", facts, "lives") == before
    eventually(
        lambda: host.docker("m1", "inspect", "-f", "{{.State.ExitCode}}", "ends"),
        lambda code: code == "7",
    )
    lines = [int(line.split()[1]) for line in host.docker("m1", "logs", "lives").splitlines()]
    assert lines == list(range(len(lines)))
    host.docker("m1", "rm", "-f", "lives", "ends")


@pytest.mark.slow
def test_exec_survives_agent_restart(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "holds", "busybox", "sleep", "600")
    host.docker("m1", "exec", "-d", "holds", "sh", "-c", "sleep 4; exit 3")
    (one,) = json.loads(host.docker("m1", "inspect", "-f", "{{json .ExecIDs}}", "holds"))
    agent = host.pids("m1")["agent"]
    assert agent is not None
    os.kill(agent, signal.SIGKILL)
    eventually(lambda: host.pids("m1")["agent"], lambda pid: pid not in (None, agent))
    seen = eventually(lambda: host.call("m1", f"/exec/{one}/json"), bool)
    assert (seen["Running"], seen["ExitCode"]) == (True, None)
    assert seen["ProcessConfig"]["arguments"] == ["-c", "sleep 4; exit 3"]
    ended = eventually(
        lambda: host.call("m1", f"/exec/{one}/json"), lambda now: not now["Running"]
    )
    assert ended["ExitCode"] == 3
    host.docker("m1", "rm", "-f", "holds")


@pytest.mark.parametrize(
    ("command", "code", "sentence"),
    [
        (["nosuch"], 127, 'exec: "nosuch": executable file not found in $PATH'),
        (["/etc/passwd"], 126, 'exec: "/etc/passwd": permission denied'),
    ],
)
def test_missing_or_non_executable_command_fails_immediately(
    host: Cluster, command: list[str], code: int, sentence: str
) -> None:
    for flags in ([], ["-i"], ["-t"], ["-d"]):
        done = host.run("m1", "run", "--rm", *flags, "busybox", *command)
        assert (done.returncode, sentence in done.stderr) == (code, True), done
    assert host.docker("m1", "ps", "-aq") == ""


def test_service_ls_outside_a_cluster_reports_not_a_manager(host: Cluster) -> None:
    said = host.docker("m1", "service", "ls", check=False)
    assert "This node is not a swarm manager" in said


def test_swarm_init_is_ready_immediately_on_the_requested_port(host: Cluster) -> None:
    address = f"{host.hosts['m1']['address']}:14002"
    said = host.docker("m1", "swarm", "init", "--listen-addr", "0.0.0.0:14002")
    try:
        assert f" {address}\n" in said
        form = "{{.Status}} {{.ManagerStatus}}"
        assert host.docker("m1", "node", "ls", "--format", form) == "Ready Leader"
        assert (
            host.docker("m1", "node", "inspect", "self", "-f", "{{.ManagerStatus.Addr}}")
            == address
        )
        host.docker("m1", "network", "create", "-d", "overlay", "--attachable", "wide")
        host.docker(
            "m1", "run", "-d", "--name", "on", "--net", "wide", "busybox", "sleep", "99"
        )
        assert "Removing the last manager" in host.docker("m1", "swarm", "leave", check=False)
    finally:
        host.docker("m1", "swarm", "leave", "--force")
    form = "{{.Swarm.LocalNodeState}}"
    assert host.docker("m1", "info", "-f", form) == "inactive"
    form = "{{.State.Running}} {{len .NetworkSettings.Networks}}"
    assert host.docker("m1", "inspect", "-f", form, "on") == "true 0"
    host.docker("m1", "rm", "-f", "on")


def test_rm_force_kills_once_and_stopped_container_has_empty_stats(host: Cluster) -> None:
    began = _now()
    name = host.docker("m1", "run", "-d", "--name", "brief", "busybox", "sleep", "60")
    host.docker("m1", "rm", "-f", "brief")
    told = host.docker("m1", "events", "--since", began, "--until", _now(),
                       "--filter", f"container={name}", "--format", "{{.Action}}")  # fmt: skip
    assert told.split().count("kill") == 1
    ended = host.docker("m1", "create", "busybox")
    stats = host.call("m1", f"/containers/{ended}/stats?stream=false")
    assert stats["cpu_stats"]["cpu_usage"]["total_usage"] == 0
    assert stats["memory_stats"] == {}
    host.docker("m1", "rm", ended)


def _now() -> str:
    return str(SystemClock().now().timestamp())
