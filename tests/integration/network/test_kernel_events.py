"""Which link events trigger a repair of the whole network."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from agent.network.kernel_events import KernelEvents
from agent.network.link_plan import KernelNames
from agent.network.netlink import rtnetlink
from shoal.common.linux import netns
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


def test_container_link_is_ignored_without_decoding_it(monkeypatch) -> None:
    names = KernelNames("ta")
    with Path(namespace("a")).open("rb") as host, ThreadPoolExecutor(1) as thread:
        thread.submit(netns.enter, host.fileno()).result()
        events = thread.submit(KernelEvents, names).result()
    with closing(events):
        events.routes_changed()
        veth, peer = names.veth("10.98.1.2"), names.veth("10.98.1.3")
        in_host("a", "ip", "link", "add", veth, "type", "veth", "peer", "name", peer)
        with monkeypatch.context() as patch:
            patch.delattr(rtnetlink, "parse_link")
            assert events.drain_links({})
        assert not events.routes_changed()
        in_host("a", "ip", "link", "add", "theirs", "type", "bridge")
        events.drain_links({})
        assert events.routes_changed()
