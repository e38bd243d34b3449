"""A scheduled backup notices that a real mount is gone."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from tests.unit.manager.api.manager_api import running_manager
from tests.unit.manager.backup.test_directory_check import Site

pytestmark = [pytest.mark.root, pytest.mark.slow]


async def test_nothing_is_written_below_an_empty_mount_point(tmp_path: Path) -> None:
    async def run(*command: str) -> None:
        await asyncio.to_thread(subprocess.run, [*command, site.share], check=True)

    async with running_manager() as manager:
        site = Site(manager, tmp_path)
        await run("mkdir")
        await run("mount", "-t", "tmpfs", "none")
        try:
            await site.schedule()
            assert not await site.back_up()
        finally:
            await run("umount", "--lazy")
        for leader in ("m1", "m2"):
            assert f"is not mounted on {leader}" in await site.back_up(leader)
        assert not site.files()
