"""Log forwarding after an agent restart."""

import asyncio
import socket
from pathlib import Path

from agent.engine.logging.forwarding import LogForwarding
from agent.logs.files import LOG
from agent.logs.reader import LogReader
from agent.loops import run_once
from shoal.common.linux.inotify import Inotify
from shoal.model.container import HostConfig, LogConfig
from tests.containers import make_container, make_plugins, make_record


async def test_last_lines_of_container_that_exited_meanwhile_are_forwarded(
    tmp_path: Path,
) -> None:
    options = {"syslog-address": f"unixgram://{tmp_path}/server"}
    config = HostConfig(log_config=LogConfig(type="syslog", config=options))
    container = make_container(tmp_path, make_record(host_config=config))
    container.directory.mkdir(parents=True, exist_ok=True)
    (container.directory / LOG).write_text(
        "2026-01-01T00:00:00.000000000+00:00 stderr F out of memory\n"
    )
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as server,
        LogReader(Inotify()) as logs,
    ):
        server.bind(f"{tmp_path}/server")
        async with (
            LogForwarding(logs, make_plugins(tmp_path), run_once) as forwarding,
            asyncio.timeout(5),
        ):
            forwarding.send_rest(container)
            line = await asyncio.get_running_loop().sock_recv(server, 1000)
    assert line.endswith(b"out of memory\n")
