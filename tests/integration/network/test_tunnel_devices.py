"""Tests for WireGuard devices: creation, adoption after a restart and key rotation."""

import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from agent.network.encryption.tunnel_device import TunnelDevices, TunnelSpec
from agent.network.link_plan import kernel_names
from agent.network.netlink.channel import Channel
from agent.network.tunnel_plan import ROTATE_SECONDS, TunnelPeer, inner_address
from shoal.common.linux.netns import enter
from shoal.model.ids import NodeID
from tests.integration.network import lab
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.timeout(60)]


class End:
    """One host's tunnel endpoint; calls run in its namespace."""

    end: TunnelDevices

    def __init__(self, host: str) -> None:
        self.host = host
        self.ahead = 0.0
        self.opened: list[tuple[TunnelDevices, Channel]] = []
        self.open()

    def open(self) -> None:
        # wireguard-go sockets are host-wide, so names must be unique per test run
        names = kernel_names(f"{self.host}{os.getpid() % 100000}")

        def make() -> None:
            channel = Channel()
            self.end = TunnelDevices(names, channel, self.now)
            self.opened.append((self.end, channel))

        self.call(make)

    def now(self) -> float:
        return time.time() + self.ahead  # noqa: TID251 - the kernel's handshakes carry this time

    def close(self) -> None:
        for end, channel in reversed(self.opened):
            self.call(end.destroy)
            channel.close()

    def call(self, work: Callable[[], object]) -> None:
        """Run a function in a thread in the host's namespace."""
        failed: list[BaseException] = []

        def run() -> None:
            try:
                with Path(f"{lab.namespace(self.host)}").open("rb") as namespace:
                    enter(namespace.fileno())
                work()
            except BaseException as error:  # noqa: BLE001 - raised again below
                failed.append(error)

        thread = threading.Thread(target=run)
        thread.start()
        thread.join()
        if failed:
            raise failed[0]

    def apply(self, *others: End) -> None:
        wanted = TunnelSpec(
            subnet=lab.SUBNETS[self.host],
            mtu=1440,
            peers=tuple(
                TunnelPeer(
                    node_id=NodeID(other.host),
                    underlay=lab.ADDRESSES[other.host],
                    subnet=lab.SUBNETS[other.host],
                    keys=other.end.keys,
                )
                for other in others
            ),
        )
        self.call(lambda: self.end.apply(wanted))

    @property
    def keys(self) -> set[str]:
        return {key.public_key for key in self.end.keys}


def settle(a: End, b: End) -> None:
    def exchange_settles() -> bool:
        a.apply(b)
        b.apply(a)
        return bool(a.end.stable and b.end.stable and a.keys and b.keys)

    eventually(exchange_settles, seconds=20, pause=0.05)


@pytest.fixture
def ends() -> Iterator[tuple[End, End]]:
    with lab.hosts():
        a, b = End("a"), End("b")
        try:
            yield a, b
        finally:
            for end in (a, b):
                end.close()


def ping(slot: int, count: int = 3) -> str:
    inner = inner_address(lab.SUBNETS["b"], slot)
    words = f"busybox ping -q -c {count} -i 0.05 -W 1 {inner}"
    return lab.in_host("a", *words.split())


def slot_of(end: End) -> int:
    return end.end.keys[-1].slot


def test_hosts_reach_each_other_through_tunnel(ends: tuple[End, End]) -> None:
    a, b = ends
    settle(a, b)
    assert " 0% packet loss" in ping(slot_of(b))


def test_restarted_agent_keeps_its_keys(ends: tuple[End, End]) -> None:
    a, b = ends
    settle(a, b)
    before = a.keys
    a.open()
    settle(a, b)
    assert a.keys == before
    assert " 0% packet loss" in ping(slot_of(b))


@pytest.mark.slow
def test_key_rotation_loses_no_packets(ends: tuple[End, End]) -> None:
    a, b = ends
    settle(a, b)
    old, slot = b.keys, slot_of(b)
    target = inner_address(lab.SUBNETS["b"], slot)
    command = [
        "nsenter",
        f"--net={lab.namespace('a')}",
        "busybox",
        "ping",
        "-q",
        "-i",
        "0.02",
        "-c",
        "100",
    ]
    pinging = subprocess.Popen([*command, target], stdout=subprocess.PIPE, text=True)
    b.ahead = ROTATE_SECONDS + 1
    b.apply(a)
    assert len(b.end.keys) == 2
    answered, _ = pinging.communicate(timeout=20)
    assert " 0% packet loss" in answered
    settle(a, b)
    assert len(b.keys) == 1
    assert not b.keys & old
    assert " 0% packet loss" in ping(slot_of(b))


def test_disabling_tunnel_removes_its_devices(ends: tuple[End, End]) -> None:
    a, b = ends
    settle(a, b)
    a.call(lambda: a.end.apply(None))
    assert "wireguard" not in lab.in_host("a", "ip", "-d", "link")
    assert "-w0" not in lab.in_host("a", "ip", "link")
