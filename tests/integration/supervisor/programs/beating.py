"""The trivial child, with the daemons' watch of the event loop. A signal makes it hang."""

import asyncio
import signal
import threading
from pathlib import Path

from shoal.common.aio.stalls import watching_stalls
from shoal.common.host.config import HostConfig
from shoal.common.host.supervisor_client import SupervisorClient
from tests.integration.supervisor.programs.trivial import serve

DEADLOCK, SPIN = signal.SIGUSR1, signal.SIGUSR2


def main(config: HostConfig, control_fd: int) -> int:
    name = Path("/proc/self/comm").read_text().strip().removeprefix("shoal-")
    return asyncio.run(_run(config, name, SupervisorClient(control_fd)))


async def _run(config: HostConfig, name: str, control: SupervisorClient) -> int:
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(DEADLOCK, threading.Event().wait)
    loop.add_signal_handler(SPIN, all, iter(object, None))
    with watching_stalls(0.02):
        if Path(config.run).with_name("hang").exists():
            threading.Event().wait()
        return await serve(config, name, control)
