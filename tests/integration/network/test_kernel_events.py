"""Which link events trigger a repair of the whole network."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from agent.network import netns
from agent.network.kernel_events import KernelEvents
from agent.network.link_plan import KernelNames
from tests.integration.network.lab import in_host, namespace

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


def test_container_exit_does_not_trigger_a_repair() -> None:
    names = KernelNames("ta")
    veth = names.veth("10.98.1.2")
    in_host("a", "ip", "link", "add", "theirs", "type", "bridge")
    in_host("a", "ip", "link", "add", veth, "up", "master", "theirs", "type", "veth")
    with Path(namespace("a")).open("rb") as host, ThreadPoolExecutor(1) as thread:
        thread.submit(netns.enter, host.fileno()).result()
        events = thread.submit(KernelEvents, names).result()
    with closing(events):
        in_host("a", "ip", "link", "del", "theirs")
        assert events.links_changed({})
        in_host("a", "ip", "link", "del", veth)
        assert not events.links_changed({})
