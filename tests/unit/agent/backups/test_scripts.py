"""What a dump script tells the user reaches the user."""

import tempfile
from contextlib import asynccontextmanager
from subprocess import PIPE
from types import SimpleNamespace

import pytest

from agent.backups.databases.database import DOUBT, NOT_READY
from agent.backups.scripts import Script, ScriptFailed
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.copy_watch import CopyStalled, IdleLimits, watched_copy


@asynccontextmanager
async def piped(container, command, env):
    async with child_process(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE) as process:
        yield process


async def test_doubt_is_kept_however_much_the_dump_program_says_after_it() -> None:
    text = f"echo '{DOUBT}first' >&2; seq 50000 >&2; echo '{DOUBT}last' >&2; echo dump"
    script = Script(SimpleNamespace(piped=piped), None, "the dump", text, {})

    assert [chunk async for chunk in script.read(60)] == [b"dump\n"]
    assert script.doubts == ("first", "last")


@asynccontextmanager
async def script_with_server(server: str, text: str):
    async with child_process("sh", "-c", server) as process:
        container = SimpleNamespace(
            state=SimpleNamespace(pid=process.pid),
            record=SimpleNamespace(config=SimpleNamespace(env=()), command=()),
        )
        yield Script(SimpleNamespace(piped=piped), container, "the dump", text, {})


@pytest.mark.slow
async def test_busy_server_hides_a_silent_dump_only_for_a_while() -> None:
    async with script_with_server("while :; do :; done", "sleep 20; echo dump") as script:
        script.trusts_server_for = 0.5
        with pytest.raises(CopyStalled):
            async with watched_copy(IdleLimits(stalled=9, ended=1.5)):
                await anext(script.read(None))


@pytest.mark.slow
async def test_wait_is_repeated_only_while_the_server_uses_its_disk(tmp_path) -> None:
    waits, written = tmp_path / "waits", tmp_path / "written"
    with tempfile.NamedTemporaryFile(dir="/var/tmp") as log:  # /tmp may be in memory
        server = (
            f"until [ -e {waits} ]; do sleep 0.05; done; head -c 40M /dev/zero >{log.name};"
            f" touch {written}; sleep 600"
        )
        text = f"echo >>{waits}; until [ -e {written} ]; do sleep 0.05; done; exit {NOT_READY}"
        async with script_with_server(server, text) as script:
            with pytest.raises(ScriptFailed):
                await script.run_after_recovery()
    assert waits.read_text() == "\n\n"
