"""The order of `localhost`'s addresses in a task's network namespace."""

import contextlib
import os

import pytest

from agent.network.container_namespace import prefer_ipv4_loopback
from agent.network.desired_state import GWBRIDGE, Interface
from agent.network.netlink.channel import Channel
from agent.network.sysctls import write_sysctl
from shoal.common.linux.netns import new_namespace

pytestmark = pytest.mark.root


def test_task_starts_where_new_namespaces_have_no_ipv6_loopback() -> None:
    """As on a host that boots with `ipv6.disable_ipv6=1`."""
    addresses = ("172.18.0.2/16", "fd00::2/64")
    gateway = Interface(network=GWBRIDGE, name="eth1", link="v", mac="", addresses=addresses)
    with new_namespace() as descriptor, contextlib.closing(Channel()) as channel:
        os.close(descriptor)
        write_sysctl("/proc/sys/net/ipv6/conf/lo/disable_ipv6", "1")
        prefer_ipv4_loopback(channel, [gateway])
        with open("/proc/thread-self/net/if_inet6") as table:
            assert table.read() == ""
