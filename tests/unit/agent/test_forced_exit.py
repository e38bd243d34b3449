"""An agent whose stop hangs exits anyway, and its log says what it waited for."""

import subprocess
import sys

HANGING_STOP = """
import asyncio
from agent.shutdown import exit_after
from shoal.common import log

async def main():
    exit_after(0.01)
    await asyncio.create_task(asyncio.Event().wait(), name="stuck part")

log.set_up_logging("agent")
asyncio.run(main())
"""


def test_forced_exit_names_the_unfinished_work():
    done = subprocess.run(
        [sys.executable, "-c", HANGING_STOP], capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert "agent did not stop in time" in done.stderr
    assert "stuck part Event.wait" in done.stderr
