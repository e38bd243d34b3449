"""`shoal sandbox` on the real kernel, with a stand-in for the daemons."""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from shoal.cli.sandbox import lifecycle
from shoal.cli.sandbox.registry import Registry, machine_lock
from tests.e2e.mesh_network import ip

pytestmark = pytest.mark.root
STAND_IN = Path(__file__).with_name("stand_in.py")
PRIVATE_ADDRESSES = ("192.168.77.2", "10.31.192.2")


class Sandbox:
    """Runs `shoal sandbox` with a test-specific base directory, name and program."""

    def __init__(self, directory: Path, name: str) -> None:
        program = directory / "shoal"
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -P {STAND_IN} "$@"\n')
        program.chmod(0o755)
        self.base = directory / "base"
        self.name = name
        self.launcher: list[str] = []
        self.environment = {
            **os.environ,
            "SHOAL_SANDBOX_DIR": str(self.base),
            "SHOAL_SANDBOX_PROGRAM": str(program),
        }

    def call(self, verb: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [
                *self.launcher,
                sys.executable,
                "-m",
                "shoal.cli",
                "sandbox",
                verb,
                "--name",
                self.name,
                *arguments,
            ],
            capture_output=True,
            text=True,
            timeout=90,  # longer than the command's own timeout, so that its error is shown
            env=self.environment,
        )

    def run(self, verb: str, *arguments: str) -> str:
        done = self.call(verb, *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def hosts(self) -> dict[str, Any]:
        told = json.loads(self.run("ls", "--json"))
        return {host["name"]: host for host in told["hosts"]}

    def box(self, host: str) -> int:
        return int((self.base / self.name / host / "run" / "box.pid").read_text())

    def reaches(self, host: str, address: str) -> bool:
        ping = ("busybox", "ping", "-c", "1", "-W", "1", address)
        return self.call("exec", host, "--", *ping).returncode == 0


def alive(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError:
        return False


def traces(sandbox: Sandbox) -> list[str]:
    found = [str(p) for p in Path("/run/netns").glob(f"shoal-{sandbox.name}-*")]
    for root in ("/sys/fs/cgroup", *map(str, Path("/sys/fs/cgroup").glob("*/"))):
        found += [str(p) for p in Path(root).glob(f"shoal-sandbox/{sandbox.name}*")]
    found += [str(sandbox.base)] if sandbox.base.exists() else []
    return found


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory with a short name, as socket paths are limited to 107 bytes."""
    with tempfile.TemporaryDirectory(prefix="s") as found:
        yield Path(found)


@pytest.fixture
def sandbox(directory: Path) -> Iterator[Sandbox]:
    made = Sandbox(directory, f"t{os.getpid()}")
    try:
        yield made
    finally:
        made.run("down")
        assert traces(made) == []


def test_down_deletes_the_hosts_data_before_it_blocks_other_sandboxes(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    sandbox.run("up", "--managers", "1", "--workers", "0", "--bare")
    had_data = []

    def watched_lock():
        had_data.append((sandbox.base / sandbox.name / "m1").exists())
        return machine_lock()

    monkeypatch.setattr(lifecycle, "machine_lock", watched_lock)
    lifecycle.Lifecycle(Registry(sandbox.base), print).down(sandbox.name)

    assert had_data == [False]


def test_up_is_idempotent_and_exec_runs_inside_the_host(sandbox: Sandbox) -> None:
    told = json.loads(
        sandbox.run("up", "--bare", "--managers", "1", "--workers", "1", "--json")
    )
    assert [host["name"] for host in told["hosts"]] == ["m1", "w1"]
    assert all(
        set(host["pids"]) == {"host", "agent", "manager", "etcd"} for host in told["hosts"]
    )
    again = sandbox.call("up", "--bare", "--managers", "1", "--workers", "1", "--json")
    assert "already up" in again.stderr
    assert json.loads(again.stdout) == told
    other = sandbox.call("up", "--bare", "--managers", "3")
    assert other.returncode == 1
    assert "with other settings" in other.stderr
    inside = sandbox.run("exec", "w1", "--", "sh", "-c", 'hostname; echo "$DOCKER_HOST"')
    assert inside.split() == ["w1", told["hosts"][1]["docker_host"]]
    assert (sandbox.base / sandbox.name / "w1" / "run" / "hostname").read_text() == "w1"
    assert sandbox.call("exec", "w1", "--", "sh", "-c", "exit 7").returncode == 7
    assert sandbox.run("exec", "w1", "--", "ip", "route", "show", "default") == ""


@pytest.mark.slow
def test_stop_keeps_containers_and_a_power_cut_does_not(sandbox: Sandbox) -> None:
    sandbox.run("up", "--bare", "--managers", "1", "--workers", "0")
    before = sandbox.hosts()["m1"]["pids"]
    box = sandbox.box("m1")
    sandbox.run("stop", "m1")
    assert sandbox.hosts()["m1"]["pids"] == {}
    assert not any(alive(pid) for pid in before.values())
    assert alive(box)
    sandbox.run("start", "m1")
    assert alive(box)
    second = sandbox.box("m1")
    state = sandbox.base / sandbox.name / "m1" / "state" / "kept"
    state.write_text("kept")
    sandbox.run("kill", "m1")
    assert not alive(box)
    assert not alive(second)
    assert sandbox.call("exec", "m1", "--", "true").returncode == 1
    assert not (state.parent.parent / "run").exists()
    sandbox.run("start", "m1")
    assert state.read_text() == "kept"
    assert set(sandbox.hosts()["m1"]["pids"]) == {"host", "agent", "manager", "etcd"}


@pytest.mark.slow
@pytest.mark.parametrize("is_read", [True, False], ids=["FIN", "RST"])
def test_power_cut_closes_no_connection(sandbox: Sandbox, is_read: bool) -> None:
    """The kernel resets a dying process's connection if that has unread data."""
    sandbox.run("up", "--bare", "--managers", "1", "--workers", "0")
    host = sandbox.hosts()["m1"]
    machine = f"{host['address'].rpartition('.')[0]}.1"
    with socket.create_server((machine, 0)) as server:
        server.settimeout(30)
        program = (
            f"import socket, time; own = socket.create_connection({server.getsockname()});"
            f" own.recv(1, {0 if is_read else socket.MSG_PEEK:d});"
            " own.send(b'y'); time.sleep(90)"
        )
        inside = ("nsenter", f"--net=/run/netns/{host['netns']}", sys.executable, "-c", program)
        with subprocess.Popen(inside) as client, server.accept()[0] as connection:
            connection.send(b"x")
            assert connection.recv(1) == b"y"
            sandbox.run("kill", "m1")
            assert client.wait(5) == -signal.SIGKILL
            sandbox.run("kill", "m1")
            sandbox.run("start", "m1")
            assert sandbox.reaches("m1", machine)
            connection.settimeout(1)
            with pytest.raises(TimeoutError):
                connection.recv(1)


@pytest.mark.slow
def test_kill_stops_one_daemon_or_all(sandbox: Sandbox) -> None:
    sandbox.run("up", "--bare", "--managers", "1", "--workers", "0")
    before = sandbox.hosts()["m1"]["pids"]
    sandbox.run("kill", "m1", "etcd")
    assert not alive(before["etcd"])
    assert alive(before["agent"])
    refused = sandbox.call("kill", "m1", "etcd")
    assert refused.returncode == 1
    assert "no etcd of m1 runs" in refused.stderr
    sandbox.run("kill", "m1", "host")
    assert not any(alive(pid) for pid in before.values())
    assert alive(sandbox.box("m1"))
    sandbox.run("start", "m1")
    sandbox.run("kill", "m1", "daemons")
    assert sandbox.hosts()["m1"]["pids"] == {}


@pytest.mark.slow
def test_link_command_cuts_and_restores_connectivity(sandbox: Sandbox) -> None:
    sandbox.run("up", "--bare", "--managers", "2", "--workers", "1")
    m1 = sandbox.hosts()["m1"]["address"]
    assert sandbox.reaches("m2", m1)
    sandbox.run("link", "m1", "drop", "m2")
    assert not sandbox.reaches("m2", m1)
    assert sandbox.reaches("w1", m1)
    assert "cut off from m2" in sandbox.run("ls")
    sandbox.run("link", "m1", "down")
    assert not sandbox.reaches("w1", m1)
    sandbox.run("link", "m1", "up")
    assert sandbox.reaches("m2", m1)
    assert sandbox.call("link", "m1", "drop").returncode == 1
    assert sandbox.call("link", "m1", "drop", "m1").returncode == 1


@pytest.mark.slow
def test_link_loss_drops_the_given_share_of_packets(sandbox: Sandbox) -> None:
    sandbox.run("up", "--bare", "--managers", "2", "--workers", "1")
    m1, m2 = (sandbox.hosts()[name]["address"] for name in ("m1", "m2"))
    assert sandbox.reaches("m2", m1)  # ARP is answered before packets are lost
    sandbox.run("link", "m1", "loss", "30")
    sandbox.run("link", "m2", "loss", "12.5%")
    assert "12.5% packet loss" in sandbox.run("ls")
    send = "from socket import *; s = socket(type=SOCK_DGRAM)\nfor _ in range(2000):"
    send += f" s.sendto(b'', ({m1!r}, 9))"
    sandbox.run("exec", "m2", "--", sys.executable, "-c", send)
    counters = sandbox.run("exec", "m1", "--", "grep", "^Udp:", "/proc/net/snmp")
    received = dict(zip(*map(str.split, counters.splitlines()), strict=True))["NoPorts"]
    assert 1290 < int(received) < 1510, "70 %, within five standard deviations"
    sandbox.run("link", "m2", "loss", "100")
    assert not sandbox.reaches("w1", m2)
    sandbox.run("link", "m2", "up")
    sandbox.run("link", "m1", "loss", "0")
    assert sandbox.reaches("w1", m2)
    assert "packet loss" not in sandbox.run("ls")
    for wrong in ((), ("101",), ("nan",), ("m2",)):
        assert "takes 0 to 100" in sandbox.call("link", "m1", "loss", *wrong).stderr


@pytest.mark.slow
def test_hosts_behind_nat_reach_out_and_cannot_be_reached(sandbox: Sandbox) -> None:
    up = ("up", "--bare", "--managers=1", "--behind-nat=w2", "--behind-nat= W1")
    sandbox.run(*up)
    hosts = sandbox.hosts()
    m1 = hosts["m1"]["address"]
    router = f"{m1.rpartition('.')[0]}.101"
    assert hosts["w1"].keys() == hosts["m1"].keys()
    assert hosts["w1"]["address"] == hosts["w2"]["address"] == "192.168.77.2"
    assert f"192.168.77.2 (NAT {router})" in sandbox.run("ls")
    assert sandbox.reaches("w1", m1)
    assert not sandbox.reaches("w2", router)
    sandbox.run("exec", "m1", "--", "ip", "route", "add", "192.168.77.0/24", "via", router)
    assert not sandbox.reaches("m1", "192.168.77.2")
    connect = "import socket; socket.create_connection(('192.0.2.1', 53), 30)"
    no_uplink = sandbox.call("exec", "w1", "--", sys.executable, "-c", connect)
    assert "No route to host" in no_uplink.stderr

    sandbox.run("link", "w1", "drop", "m1")
    assert not sandbox.reaches("w1", m1)
    sandbox.run("link", "w1", "up")
    sandbox.run("kill", "w1")
    assert not [trace for trace in traces(sandbox) if f"{sandbox.name}-w1" in trace]
    sandbox.run("start", "w1")
    assert sandbox.reaches("w1", m1)
    assert "already up" in sandbox.call(*up, "--mesh").stderr
    other = sandbox.call("up", "--bare", "--managers=1", "--mesh")
    assert "with a mesh, w1 and w2 behind NAT" in other.stderr


@pytest.fixture
def isolated(directory: Path) -> Iterator[Sandbox]:
    """A sandbox whose machine is a namespace. Its default route ends in a second one."""
    made = Sandbox(directory, f"u{os.getpid()}")
    machine, outside = f"{made.name}-machine", f"{made.name}-outside"
    made.launcher = ["nsenter", f"--net=/run/netns/{machine}"]
    with ExitStack() as cleanup:
        for netns in (machine, outside):
            subprocess.run(["ip", "netns", "add", netns], check=True)
            cleanup.callback(subprocess.run, ["ip", "netns", "delete", netns], check=True)
        ip(machine, f"link add out up type veth peer name in netns {outside}")
        ip(machine, "address add 192.0.2.2/24 dev out", "route add default via 192.0.2.1")
        # Other sandboxes are invisible here, but one with the same subnet would share its
        # containers' cgroups with this one, and lose them at `down`.
        ip(machine, "route add blackhole 10.77.0.0/17")
        addresses = ("192.0.2.1", *PRIVATE_ADDRESSES)
        ip(outside, "link set in up", *(f"address add {a}/24 dev in" for a in addresses))
        cleanup.callback(made.run, "down")
        yield made


@pytest.mark.slow
def test_uplink_does_not_forward_to_home_or_mesh_addresses(isolated: Sandbox) -> None:
    up = ("up", "--bare", "--uplink", "--managers=1")
    isolated.run(*up, "--workers=0")
    assert isolated.hosts()["m1"]["address"].startswith("10.77.128.")
    assert all(isolated.reaches("m1", address) for address in PRIVATE_ADDRESSES)
    isolated.run("down")

    isolated.run(*up, "--workers=1", "--behind-nat=w1")
    assert isolated.reaches("m1", "192.0.2.1")
    assert isolated.reaches("w1", "192.0.2.1")
    assert not any(isolated.reaches("m1", address) for address in PRIVATE_ADDRESSES)
    assert not isolated.reaches("w1", PRIVATE_ADDRESSES[1])


def test_failed_host_start_is_cleaned_up(sandbox: Sandbox) -> None:
    sandbox.base.mkdir()
    (sandbox.base / sandbox.name).mkdir()
    (sandbox.base / sandbox.name / "refuse").touch()
    failed = sandbox.call("up", "--bare", "--managers", "1", "--workers", "0")
    assert failed.returncode == 1
    assert "the stand-in was told to refuse" in failed.stderr
    assert traces(sandbox) == []


@pytest.mark.slow
def test_concurrent_sandboxes_get_separate_subnets(sandbox: Sandbox, directory: Path) -> None:
    (directory / "second").mkdir()
    second = Sandbox(directory / "second", f"{sandbox.name}-b")
    arguments = ("--bare", "--managers", "1", "--workers", "0")
    try:
        sandbox.run("up", *arguments)
        second.run("up", *arguments)
        one, other = sandbox.hosts()["m1"], second.hosts()["m1"]
        assert one["address"].split(".")[2] != other["address"].split(".")[2]
        assert not sandbox.reaches("m1", other["address"])
    finally:
        second.run("down")
    assert traces(second) == []
    assert sandbox.hosts()["m1"]["pids"] != {}


def test_a_directory_that_is_too_long_is_refused(sandbox: Sandbox, directory: Path) -> None:
    far = Sandbox(directory, sandbox.name)
    far.environment["SHOAL_SANDBOX_DIR"] = str(directory / ("long" * 20))
    refused = far.call("up", "--bare", "--managers", "1", "--workers", "0")
    assert refused.returncode == 1
    assert "bytes too long for the sockets of its hosts" in refused.stderr


def test_sandbox_starts_and_is_removed_without_sbin_in_path(sandbox: Sandbox) -> None:
    sandbox.environment["PATH"] = "/usr/bin:/bin"
    sandbox.run("up", "--bare", "--managers", "1", "--workers", "0")
    sandbox.run("down")
    assert traces(sandbox) == []
