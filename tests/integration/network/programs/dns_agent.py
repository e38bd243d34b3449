"""An agent that only serves DNS for one container, whose namespace is in the environment.

The supervisor starts it. It writes the number of inherited sockets to a file.
"""

import asyncio
import os
import random
from pathlib import Path

from agent.network.dns.container_dns import ContainerDns
from agent.network.dns.network_views import local_view
from agent.network.dns.zones import NamedContainer
from shoal.common.host.config import HostConfig
from shoal.common.host.kept_sockets import LISTENING
from shoal.common.host.supervisor_client import SupervisorClient


def main(config: HostConfig, control_fd: int) -> int:
    return asyncio.run(_serve(config, SupervisorClient(control_fd)))


async def _serve(config: HostConfig, control: SupervisorClient) -> int:
    left = await control.take_descriptors()
    names = ContainerDns(control, left, random.SystemRandom(), tuple)
    host = NamedContainer(names=("web",), addresses=("10.97.0.2",))
    await names.set_views("local", {"mine": local_view("mine", [host])})
    descriptor = os.open(os.environ["SHOAL_TEST_NAMESPACE"], os.O_RDONLY | os.O_CLOEXEC)
    await names.open("c", descriptor, ["mine"])
    os.close(descriptor)
    await names.close_unclaimed()
    written = Path(config.run) / "left.new"
    written.write_text(str(sum(not name.startswith(LISTENING) for name in left)))
    written.rename(written.with_name("left"))  # the test reads it as soon as it exists
    await names.run()
    return 0
