"""Following a real container's log during rotation loses and repeats no lines."""

import asyncio
from pathlib import Path

import pytest

from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from agent.logs.rotation import Rotation, Rotator
from agent.runtime.oci.runtime import OciRuntime
from shoal.common.linux.inotify import Inotify
from tests.contract.busybox import make_bundle, make_request
from tests.contract.oci_programs import program
from tests.integration.runtime.test_adoption import Host, host

__all__ = ["host", "program"]

pytestmark = [pytest.mark.root, pytest.mark.timeout(30)]

SCRIPT = "i=0; while [ $i -lt 6000 ]; do echo $i; i=$((i+1)); done; printf end"


async def test_following_survives_rotation(host: Host, tmp_path: Path) -> None:
    request = make_request(host.rootfs, host.parent, "sh", "-c", SCRIPT)
    bundle = make_bundle(request, tmp_path / "containers")
    ended, watches = asyncio.Event(), Inotify()
    async with host.agent() as runtime, asyncio.TaskGroup() as group:
        await runtime.create(bundle)
        policy = Rotation(max_size=60_000, max_files=50, compress=True)
        rotator = Rotator(bundle.logs, bundle.directory, policy, watches)
        rotating = group.create_task(rotator.run())
        following = group.create_task(collect(bundle.directory, ended, watches))
        await runtime.start(bundle.id)
        await end(runtime, bundle.id, ended)
        lines = await following
        rotating.cancel()
        await runtime.delete(bundle.id)
    expected = [b"%d\n" % number for number in range(6000)] + [b"end"]
    assert lines == expected
    assert list(bundle.directory.glob("log.*"))  # the count depends on the machine's speed
    assert await collect(bundle.directory, ended, watches) == expected


async def collect(directory: Path, ended: asyncio.Event, watches: Inotify) -> list[bytes]:
    query = LogQuery(follow=True)
    with LogReader(watches) as logs:
        return [line.data async for line in logs.lines(directory, query, ended)]


async def end(runtime: OciRuntime, container: str, ended: asyncio.Event) -> None:
    assert (await runtime.wait(container)).code == 0
    ended.set()
