"""Stalled volumes: the sandbox's power cut and the tests' watchdog end them."""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.common.host.programs.qemu_programs import find_qemu
from tests.e2e.cluster import ROOT
from tests.integration.sandbox.test_sandbox import (  # noqa: F401 - fixtures
    Sandbox,
    directory,
    sandbox,
)
from tests.polling import eventually
from tests.volume_watchdog import engines_below, watchdog

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

# Its loop device is not detached with the mount.
_MOUNT = """cd "$1"; mkdir mount; touch disk; mkfs.ext4 -q image 16m
"$2" --daemonize --blockdev file,node-name=n,filename="$1/image" \
    --export fuse,id=e,node-name=n,mountpoint="$1/disk",writable=on >/dev/null 2>&1
mount "$(losetup --find --show disk)" mount
"""


@pytest.fixture
def state(sandbox: Sandbox) -> Iterator[Path]:  # noqa: F811
    """The state directory of a host on which a volume is mounted."""
    state = sandbox.base / sandbox.name / "m1" / "state"
    sandbox.run("up", "--bare", "--managers", "1", "--workers", "0")
    with watchdog(state, 200):
        script = ("sh", "-ec", _MOUNT, "sh", str(state), find_qemu().storage_daemon)
        sandbox.run("exec", "m1", "--", *script)
        yield state


def start_writer(state: Path) -> subprocess.Popen[bytes]:
    write = f"exec dd if=/dev/zero of={shlex.quote(str(state))}/mount/f count=1 conv=fsync"
    return subprocess.Popen(["sh", "-c", write], stderr=subprocess.DEVNULL)


@pytest.mark.slow
def test_power_cut_releases_a_stalled_volume(sandbox: Sandbox, state: Path) -> None:  # noqa: F811
    number = (state / "mount").stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")
    this_use = (device / "diskseq").read_text()
    os.kill(engines_below(state)[0], signal.SIGSTOP)
    writer = start_writer(state)
    sandbox.run("kill", "m1")
    assert writer.wait(60) != 0
    assert engines_below(state) == []
    (state / "mount").rmdir()  # also unmounts it in other programs' mount namespaces
    eventually((device / "diskseq").read_text, lambda use: use != this_use)


@pytest.mark.slow
def test_watchdog_frees_a_stalled_writer_when_its_test_is_killed(state: Path) -> None:
    os.kill(engines_below(state)[0], signal.SIGSTOP)
    writer = start_writer(state)
    test = f"""if True:
        import os, pathlib, tests.volume_watchdog as w
        with w.watchdog(pathlib.Path({str(state)!r}), 600, ["touch", {f"{state}/cleaned"!r}]):
            os.kill(os.getpid(), 9)"""
    assert subprocess.call([sys.executable, "-c", test], cwd=ROOT) == -signal.SIGKILL
    assert writer.wait(60) != 0
    eventually((state / "cleaned").exists, bool)


@pytest.mark.slow
def test_watchdog_ends_the_engine_at_its_deadline_and_fails_the_test(state: Path) -> None:
    with (
        pytest.raises(AssertionError, match="watchdog ended the volumes"),
        watchdog(state, 0.1),
    ):
        eventually(lambda: engines_below(state), lambda engines: not engines)
