"""What a dump script tells the user reaches the user."""

from contextlib import asynccontextmanager
from subprocess import PIPE
from types import SimpleNamespace

from agent.backups.databases.database import DOUBT
from agent.backups.scripts import Script
from shoal.common.aio.child_processes import child_process


@asynccontextmanager
async def piped(container, command, env):
    async with child_process(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE) as process:
        yield process


async def test_doubt_is_kept_however_much_the_dump_program_says_after_it() -> None:
    text = f"echo '{DOUBT}first' >&2; seq 50000 >&2; echo '{DOUBT}last' >&2; echo dump"
    script = Script(SimpleNamespace(piped=piped), None, "the dump", text, {})

    assert [chunk async for chunk in script.read(60)] == [b"dump\n"]
    assert script.doubts == ("first", "last")
