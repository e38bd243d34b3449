"""`docker top` runs the host's `ps`, which selects processes by its own rules."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from agent.engine.queries.stats_and_top import top
from agent.runtime.runtime import Runtime
from tests.containers import make_container, make_record


@pytest.fixture
def on_a_terminal() -> Iterator[int]:
    """A process with its own controlling terminal."""
    ours, theirs = os.openpty()
    program = ["setsid", "--ctty", "sleep", "60"]
    with subprocess.Popen(program, stdin=theirs, stdout=theirs) as process:
        yield process.pid
        process.kill()
    os.close(ours)
    os.close(theirs)


@pytest.mark.parametrize("arguments", ["-o pid,comm", "-ef", "faux"])
async def test_process_with_a_terminal_is_listed(
    on_a_terminal: int, arguments: str, tmp_path: Path
) -> None:
    async def pids(_: str) -> tuple[int, ...]:
        return (on_a_terminal,)

    container = make_container(tmp_path, make_record(status="running"))
    runtime = cast("Runtime", SimpleNamespace(pids=pids))
    found: dict[str, Any] = await top(runtime, container, arguments)
    assert len(found["Processes"]) == 1
