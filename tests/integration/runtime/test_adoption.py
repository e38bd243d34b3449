"""A restarted agent adopts its running, exited and partially created containers."""

import asyncio
import contextlib
import os
import secrets
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from agent.runtime.oci import cgroups, conmon
from agent.runtime.oci.oci_program import OciProgram
from agent.runtime.oci.runtime import LOST, OciRuntime, OciSettings
from agent.runtime.runtime import Bundle
from shoal.common.clock import SystemClock
from shoal.common.host.oci_runtimes import RUNC
from shoal.common.linux.inotify import Inotify
from shoal.model.errors import FailedPrecondition
from tests.contract.busybox import make_bundle, make_request, make_rootfs
from tests.contract.oci_programs import program, states
from tests.polling import until

__all__ = ["program"]

pytestmark = [pytest.mark.root, pytest.mark.timeout(30)]

# A separate agent process: starts one container, prints a line and waits to be killed.
AGENT = """
import asyncio, sys
from pathlib import Path
import msgspec
from agent.runtime.oci.runtime import OciRuntime, OciSettings
from agent.runtime.runtime import Bundle
from shoal.common.clock import SystemClock

async def main(root, parent, program, bundle):
    settings = OciSettings(root=Path(root), cgroup_parent=parent, program=program)
    async with OciRuntime(settings, SystemClock()) as runtime:
        await runtime.create(bundle)
        await runtime.start(bundle.id)
        print("started", flush=True)
        await asyncio.Event().wait()

def path(kind, text):
    return Path(text)

text = Path(sys.argv[4]).read_bytes()
bundle = msgspec.json.decode(text, type=Bundle, dec_hook=path)
asyncio.run(main(*sys.argv[1:4], bundle))
"""


class Host:
    """A host directory shared by successive agents."""

    def __init__(self, path: Path, program: str) -> None:
        self.path = path
        self.parent = f"/shoaltest-{secrets.token_hex(3)}"
        self.rootfs = make_rootfs(path / "rootfs")
        self.settings = OciSettings(
            root=path / "run", cgroup_parent=self.parent, program=program
        )

    def bundle(self, script: str) -> Bundle:
        request = make_request(self.rootfs, self.parent, "sh", "-c", script)
        return make_bundle(request, self.path / "containers")

    @contextlib.asynccontextmanager
    async def agent(self) -> AsyncIterator[OciRuntime]:
        async with OciRuntime(self.settings, SystemClock()) as runtime:
            yield runtime

    async def killed_agent(self, bundle: Bundle) -> None:
        """Start the container under an agent, then SIGKILL the agent."""
        file = self.path / "bundle.json"
        file.write_bytes(msgspec.json.encode(bundle, enc_hook=str))
        words = (str(self.settings.root), self.parent, self.settings.program, str(file))
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", AGENT, *words, stdout=asyncio.subprocess.PIPE
        )
        assert process.stdout is not None
        assert await process.stdout.readline() == b"started\n"
        process.kill()
        await process.wait()


@pytest.fixture
async def host(program: str, tmp_path: Path) -> AsyncIterator[Host]:
    made = Host(tmp_path, program)
    try:
        yield made
    finally:
        hierarchies = cgroups.detect()
        cgroups.kill_all(hierarchies, made.parent)
        await until(lambda: cgroups.remove(hierarchies, made.parent), seconds=10)


async def test_a_running_container_is_adopted(host: Host) -> None:
    bundle = host.bundle(
        "trap 'exit 9' TERM; i=0; while :; do echo $i; i=$((i+1)); sleep 0.01; done"
    )
    await host.killed_agent(bundle)
    async with host.agent() as runtime:
        found = await runtime.adopt(bundle)
        assert found is not None
        assert found.running
        assert found.exit is None
        assert found.pid in await runtime.pids(bundle.id)
        attachment = await runtime.attach(bundle.id)
        async for _ in attachment:
            break
        await attachment.detach()
        await runtime.kill(bundle.id, signal.SIGTERM)
        ended = await runtime.wait(bundle.id)
        assert (ended.code, ended.lost) == (9, False)
        await runtime.delete(bundle.id)
    numbers = [int(line) for line in await written(bundle.directory)]
    assert numbers == list(range(len(numbers)))


async def written(directory: Path) -> list[bytes]:
    with LogReader(Inotify()) as logs:
        lines = logs.lines(directory, LogQuery(), asyncio.Event())
        return [line.data async for line in lines]


async def test_exit_during_agent_downtime_is_recorded(host: Host) -> None:
    bundle = host.bundle("i=0; while [ $i -lt 3000 ]; do echo $i; i=$((i+1)); done; exit 6")
    await host.killed_agent(bundle)
    exits = bundle.directory / conmon.EXITS / bundle.id
    await until(exits.exists, seconds=10)
    async with host.agent() as runtime:
        found = await runtime.adopt(bundle)
        assert found is not None
        assert not found.running
        assert found.exit is not None
        assert (found.exit.code, found.exit.lost) == (6, False)
        assert (await runtime.wait(bundle.id)) == found.exit
        await runtime.delete(bundle.id)
        assert states(host.settings.root) == []
    assert await written(bundle.directory) == [b"%d\n" % number for number in range(3000)]


async def test_exit_status_is_available_after_container_is_deleted(host: Host) -> None:
    """An agent may crash between the deletion and saving the exit status."""
    bundle = host.bundle("exit 6")
    async with host.agent() as runtime:
        await runtime.create(bundle)
        await runtime.start(bundle.id)
        ended = await runtime.wait(bundle.id)
        await runtime.delete(bundle.id)
    async with host.agent() as runtime:
        assert await runtime.adopt(bundle) is None
        assert runtime.last_exit(bundle) == ended


async def test_exit_status_is_lost_after_power_cut(host: Host) -> None:
    bundle = host.bundle("sleep 60")
    await host.killed_agent(bundle)
    state = bundle.directory / conmon.STATE
    old = msgspec.json.decode(state.read_bytes())
    for name in ("conmon", "init"):  # or conmon might still write the exit code
        os.kill(old[name]["pid"], signal.SIGKILL)
    state.write_bytes(msgspec.json.encode(old | {"boot": "another"}))
    async with host.agent() as runtime:
        found = await runtime.adopt(bundle)
        assert found is not None
        assert found.exit is not None
        assert (found.running, found.exit.code, found.exit.lost) == (False, LOST, True)
        await runtime.delete(bundle.id)


async def test_created_container_is_adopted_as_not_started(host: Host) -> None:
    bundle = host.bundle("exit 3")
    async with host.agent() as runtime:
        await runtime.create(bundle)
    async with host.agent() as runtime:
        found = await runtime.adopt(bundle)
        assert found is not None
        assert (found.running, found.exit) == (False, None)
        await runtime.start(bundle.id)
        assert (await runtime.wait(bundle.id)).code == 3
        await runtime.delete(bundle.id)


async def test_partially_created_container_is_cleaned_up(host: Host) -> None:
    bundle = host.bundle("sleep 60")
    async with host.agent() as runtime:
        await runtime.create(bundle)
    (bundle.directory / conmon.STATE).unlink()
    async with host.agent() as runtime:
        assert await runtime.adopt(bundle) is None
        assert states(host.settings.root) == []
        await runtime.create(bundle)
        await runtime.delete(bundle.id)


async def test_exit_status_is_lost_when_conmon_is_killed(host: Host) -> None:
    bundle = host.bundle("sleep 60")
    async with host.agent() as runtime:
        await runtime.create(bundle)
        await runtime.start(bundle.id)
        os.kill(int((bundle.directory / conmon.CONMON_PID).read_text()), signal.SIGKILL)
        await runtime.kill(bundle.id, signal.SIGKILL)
        ended = await runtime.wait(bundle.id)
        assert (ended.code, ended.lost) == (LOST, True)
        await runtime.delete(bundle.id)


async def test_container_is_adopted_without_its_original_oci_runtime(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The runtime was uninstalled, or the default runtime has changed."""
    bundle = host.bundle("echo up; sleep 60")
    await host.killed_agent(bundle)
    monkeypatch.setattr(OciProgram, "path", "")
    host.settings = replace(host.settings, program=RUNC)
    async with host.agent() as runtime:
        found = await runtime.adopt(bundle)
        assert found is not None
        assert found.running
        with pytest.raises(FailedPrecondition, match="not installed any more"):
            await runtime.update(bundle.id, {"pids": {"limit": 5}})
        await runtime.kill(bundle.id, signal.SIGKILL)
        assert (await runtime.wait(bundle.id)).code == 137
        await runtime.delete(bundle.id)
        assert states(host.settings.root) == []
