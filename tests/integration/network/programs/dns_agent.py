"""An agent that only serves DNS, for the containers `client` and `two` of the test's LAN.

The supervisor starts it. It does not begin while the file `hold` exists, and writes the number
of inherited sockets to the file `left` once it is ready.
"""

import asyncio
import json
import os
import random
from pathlib import Path

from agent.network.dns.container_dns import ContainerDns
from agent.network.dns.network_views import local_view
from agent.network.dns.zones import NamedContainer
from shoal.common.aio.stalls import watching_stalls
from shoal.common.dns.server import DnsForwarding
from shoal.common.dns.zone_file import ZONE_FILE
from shoal.common.host.config import HostConfig
from shoal.common.host.kept_sockets import LISTENING
from shoal.common.host.supervisor_client import SupervisorClient
from tests.polling import until


def main(config: HostConfig, control_fd: int) -> int:
    return asyncio.run(_serve(Path(config.run), SupervisorClient(control_fd)))


async def _serve(run: Path, control: SupervisorClient) -> int:
    await until(lambda: not (run / "hold").exists(), seconds=None)
    left = await control.take_descriptors()
    names = ContainerDns(control, left, random.SystemRandom(), tuple, run / ZONE_FILE)
    web = NamedContainer(names=("web",), addresses=("10.97.0.2",))
    db = NamedContainer(names=("db",), addresses=("10.97.0.3",))
    views = {"client": local_view("shop", [web]), "two": local_view("blog", [db])}
    await names.set_views("local", views)
    for name, (netns, forwarding) in json.loads(os.environ["SHOAL_TEST_CONTAINERS"]).items():
        descriptor = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        await names.open(name, descriptor, [name], DnsForwarding(**forwarding))
        os.close(descriptor)
    await names.close_unclaimed()
    await control.ready()
    written = run / "left.new"
    written.write_text(str(sum(not name.startswith(LISTENING) for name in left)))
    written.rename(written.with_name("left"))  # the test reads it as soon as it exists
    with watching_stalls(0.05):
        await names.run()
    return 0
