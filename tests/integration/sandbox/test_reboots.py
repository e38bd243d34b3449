"""Reboots of a sandbox's host, and what keeps it from rebooting the machine.

No test asks anything real for a reboot: the sockets are stand-ins in a private namespace.
"""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest

from agent.cluster.machine.reboot import reboot_machine
from shoal.common.host.boots import host_boot_id, is_sandbox_host
from shoal.common.linux.libc import CAP_SYS_BOOT
from tests.integration.sandbox.test_sandbox import (  # noqa: F401 - fixtures
    Sandbox,
    alive,
    directory,
    sandbox,
)
from tests.polling import eventually

pytestmark = pytest.mark.root


@pytest.fixture
def host(sandbox: Sandbox) -> Path:  # noqa: F811
    sandbox.run("up", "--bare", "--managers", "1", "--workers", "0")
    return sandbox.base / sandbox.name / "m1"


def test_reboot_shuts_down_and_gives_a_new_boot_id(sandbox: Sandbox, host: Path) -> None:  # noqa: F811
    first, box = host_boot_id(host / "run"), sandbox.box("m1")
    sandbox.run("stop", "m1")
    sandbox.run("start", "m1")
    assert host_boot_id(host / "run") == first
    assert (host / "state/stopped-by").read_text() == "stop"

    sandbox.run("reboot", "m1")
    assert (host / "state/stopped-by").read_text() == "shutdown"
    assert host_boot_id(host / "run") != first
    assert not alive(box)
    assert not (host / "run/stop-containers").exists()

    sandbox.run("reboot", "m1", "--stay-off")
    assert "m1 is off" in sandbox.call("reboot", "m1").stderr


@pytest.mark.slow
def test_agents_request_reboots_its_host_each_time(sandbox: Sandbox, host: Path) -> None:  # noqa: F811
    run = host / "run"

    def serving_boot() -> str:
        return host_boot_id(run) if (run / "docker.sock").exists() else ""

    for _ in range(2):
        before = host_boot_id(run)
        assert is_sandbox_host(run)
        asyncio.run(reboot_machine(run))
        asyncio.run(reboot_machine(run))
        eventually(serving_boot, lambda boot, before=before: boot not in ("", before))
    assert (host / "state/stopped-by").read_text() == "shutdown"


def test_daemons_and_exec_lack_the_capability_to_reboot(sandbox: Sandbox, host: Path) -> None:  # noqa: F811
    agent = json.loads((host / "run/pids.json").read_text())["agent"]
    for status in (
        Path(f"/proc/{agent}/status").read_text(),
        sandbox.run("exec", "m1", "--", "cat", "/proc/self/status"),
    ):
        masks = [line.split()[1] for line in status.splitlines() if line.startswith("Cap")]
        assert [int(mask, 16) >> CAP_SYS_BOOT & 1 for mask in masks] == [0] * 5


_MACHINE_WITH_STAND_INS = """
import json, os, socket, sys
from pathlib import Path
from shoal.cli.sandbox.confinement import confine
from shoal.common.linux import libc

host, is_shared = Path(sys.argv[1]), sys.argv[2] == "shared"
os.unshare(os.CLONE_NEWNS)
libc.mount(None, "/", libc.MS_REC | libc.MS_PRIVATE)
for place in ("/run", "/run/dbus", host):
    os.makedirs(place, exist_ok=True)
    libc.mount("tmpfs", place, 0, "tmpfs")
    if is_shared:
        libc.mount(None, place, libc.MS_SHARED)
sockets = ("systemd/private", "systemd/io.systemd.Login", "dbus/system_bus_socket")
sockets += ("systemd/journal/socket",)
for name in sockets:
    Path("/run", name).parent.mkdir(parents=True, exist_ok=True)
    socket.socket(socket.AF_UNIX).bind(f"/run/{name}")
os.mkfifo("/run/initctl")
(host / "volume").mkdir()

def seen():
    fifo = ["initctl"] if Path("/run/initctl").is_fifo() else []
    return [name for name in sockets if Path("/run", name).is_socket()] + fifo

if os.fork() == 0:
    variables = confine(host)
    libc.mount("tmpfs", host / "volume", 0, "tmpfs")
    print(json.dumps([seen(), sorted(variables)]), flush=True)
    os._exit(0)
os.wait()
print(json.dumps([len(seen()), (host / "volume").is_mount()]))
"""


def seen_by_host_and_machine(host_directory: Path, propagation: str) -> list[object]:
    command = [sys.executable, "-c", _MACHINE_WITH_STAND_INS, str(host_directory), propagation]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_host_sees_no_socket_of_systemd_and_still_shares_its_mounts(tmp_path: Path) -> None:
    of_host, of_machine = seen_by_host_and_machine(tmp_path, "shared")
    assert of_host == [["systemd/journal/socket"], []]
    assert of_machine == [5, True]


def test_systemctl_is_told_to_stay_offline_where_mounts_are_private(tmp_path: Path) -> None:
    of_host, of_machine = seen_by_host_and_machine(tmp_path, "private")
    assert of_host[1] == ["DBUS_SYSTEM_BUS_ADDRESS", "SYSTEMD_OFFLINE"]
    assert of_machine == [5, True]
