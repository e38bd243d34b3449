"""Child processes are killed when their `async with` block exits."""

import asyncio
from asyncio.subprocess import PIPE

import pytest

from shoal.common.aio.child_processes import child_process


@pytest.mark.parametrize("streams", [{"stdout": PIPE}, {"stdout": PIPE, "stderr": PIPE}])
async def test_unread_output_does_not_block_exit(streams: dict[str, int]) -> None:
    async with asyncio.timeout(20):
        async with child_process("cat", "/dev/zero", **streams) as process:
            assert process.stdout is not None
            assert await process.stdout.readexactly(1) == b"\0"
            await asyncio.sleep(0.1)  # its reader is full by now, and pauses the pipe
    assert process.returncode == -9
