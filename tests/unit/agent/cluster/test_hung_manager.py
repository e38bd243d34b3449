"""A manager that accepts connections but does not answer is a problem of its host."""

import asyncio
import socket

from agent.cluster import hung_manager
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.store_socket import store_socket
from tests.polling import until


async def test_silent_manager_is_reported_until_it_is_gone(tmp_path, monkeypatch):
    monkeypatch.setattr(hung_manager, "_ANSWER_SECONDS", 0.05)
    config, problems = HostConfig(run=str(tmp_path)), HostProblems(tmp_path)
    async with asyncio.TaskGroup() as group:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(store_socket(config)))
            listener.listen()
            watch = group.create_task(hung_manager.watch_manager(config))
            await until(problems.all)
            assert [problem.id for problem in problems.all()] == ["hung/manager"]
        await until(lambda: not problems.all())
        watch.cancel()
