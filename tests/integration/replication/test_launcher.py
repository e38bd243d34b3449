"""A volume's processes outlive the agent, and none runs that the next agent does not know.

The protection against low memory needs `CAP_SYS_RESOURCE`, so `tests/machine` runs that test.
"""

import asyncio
import contextlib
import os
import secrets
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from agent.replication.qemu import launcher
from agent.replication.qemu.launcher import Launcher
from agent.runtime.oci import cgroups
from agent.runtime.oci.pidfd import ProcessID, identify, is_alive
from shoal.common.linux.process_files import process_file
from tests.polling import until
from tests.tools import UNSUPPORTED

pytestmark = pytest.mark.root

_CAP_SYS_RESOURCE = 1 << 24
_FLAGS, _IO_FLUSHER = 8, 0x180000  # in /proc/PID/stat: PF_MEMALLOC_NOIO and PF_LOCAL_THROTTLE

# Starts a process and dies, either after that or at the moment before it records the process.
AGENT = """
import asyncio, os, sys
from pathlib import Path
from agent.replication.qemu import launcher
cgroup, directory, dies = sys.argv[1:]
if dies == "before":
    launcher.replace_file = lambda *_, **__: os._exit(0)
command = ("sh", "-c", ": >started; exec sleep 1000")
asyncio.run(launcher.Launcher(cgroup).start(command, Path(directory), "server"))
os._exit(0)
"""


@pytest.fixture
def cgroup() -> Iterator[str]:
    path = f"/shoal-test-{secrets.token_hex(4)}"
    yield path
    assert cgroups.kill_and_remove(cgroups.detect(), path)


@pytest.fixture
def starter(cgroup: str) -> Iterator[Launcher]:
    with contextlib.closing(Launcher(cgroup)) as found:
        yield found


async def run_agent(cgroup: str, directory: Path, dies: str) -> None:
    arguments = ("-c", AGENT, cgroup, str(directory), dies)
    agent = await asyncio.create_subprocess_exec(sys.executable, *arguments)
    assert await agent.wait() == 0


async def test_next_agent_finds_and_kills_the_process(cgroup: str, tmp_path: Path) -> None:
    await run_agent(cgroup, tmp_path, "after")
    process = launcher.find(tmp_path, "server")
    assert process is not None
    assert os.getsid(process.pid) == process.pid
    assert cgroups.processes(cgroups.detect(), cgroup) == (process.pid,)
    with contextlib.closing(process):
        process.send(signal.SIGKILL)
        await process.wait()
    assert not is_alive(process.identity)
    assert launcher.find(tmp_path, "server") is None


async def test_program_does_not_start_if_agent_dies_before_recording_it(
    cgroup: str, tmp_path: Path
) -> None:
    await run_agent(cgroup, tmp_path, "before")
    await until(
        lambda: cgroups.processes(cgroups.detect(), cgroup),
        lambda left: not left or (tmp_path / "started").exists(),
        seconds=None,
        pause=0.05,
    )
    assert not (tmp_path / "started").exists()


async def test_name_of_a_running_process_is_refused(starter: Launcher, tmp_path: Path) -> None:
    with contextlib.closing(await starter.start(("sleep", "1000"), tmp_path, "link")) as first:
        with pytest.raises(FileExistsError, match="link"):
            await starter.start(("sleep", "1000"), tmp_path, "link")
        first.send(signal.SIGKILL)
        await first.wait()


async def test_error_output_is_that_of_the_last_start(
    starter: Launcher, tmp_path: Path
) -> None:
    for text in ("first", "$(second) 'word'"):
        command = ("sh", "-c", 'echo "$0" >&2', text)
        await (await starter.start(command, tmp_path, "link")).wait()
        assert launcher.error_output(tmp_path, "link") == text
    launcher.forget(tmp_path, "link")
    assert os.listdir(tmp_path) == []


def test_process_with_a_reused_pid_is_not_adopted(tmp_path: Path) -> None:
    own = identify(os.getpid())
    assert own is not None
    earlier = ProcessID(pid=own.pid, started=own.started - 1)
    (tmp_path / "server.process").write_bytes(msgspec.json.encode(earlier))
    assert launcher.find(tmp_path, "server") is None


async def test_process_is_protected_against_low_memory(
    starter: Launcher, tmp_path: Path
) -> None:
    status = process_file("self", "status")
    if not int(status.partition("CapEff:")[2].split()[0], 16) & _CAP_SYS_RESOURCE:
        pytest.skip(f"{UNSUPPORTED}: needs CAP_SYS_RESOURCE")
    report = "cat /proc/self/oom_score_adj /proc/self/stat >&2"
    await (await starter.start(("sh", "-c", report), tmp_path, "link")).wait()
    score, stat = launcher.error_output(tmp_path, "link").splitlines()
    assert score == "-1000"
    assert int(stat.split()[_FLAGS]) & _IO_FLUSHER == _IO_FLUSHER
    # Containers would inherit it from the agent.
    assert not int(process_file("thread-self", "stat").split()[_FLAGS]) & _IO_FLUSHER
