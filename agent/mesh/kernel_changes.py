"""Waits for kernel events that may have damaged the mesh's device, route or rules."""

import asyncio
import contextlib
from collections.abc import Callable

from agent.network.kernel_events import table_of
from agent.network.link_plan import KernelNames
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink import rtnetlink_format as fmt
from agent.network.netlink.channel import (
    NETLINK_NETFILTER,
    NETLINK_ROUTE,
    NFTABLES_GROUP,
    Events,
    Message,
)
from shoal.common.aio.waiting import wait_until_readable
from shoal.model.validate.mesh import is_in_mesh


async def watch_kernel(names: KernelNames, subnet: str, changed: asyncio.Event) -> None:
    """Set `changed` after each such event, until cancelled."""
    groups = (fmt.GROUP_LINK, fmt.GROUP_IPV4_ADDRESS, fmt.GROUP_IPV4_ROUTE)

    async def watch(events: Events, is_relevant: Callable[[Message], bool]) -> None:
        while True:
            await wait_until_readable(events.fileno())
            messages = events.drain()
            if messages is None or any(map(is_relevant, messages)):
                changed.set()

    with (
        contextlib.closing(Events(NETLINK_ROUTE, groups)) as links,
        contextlib.closing(Events(NETLINK_NETFILTER, (NFTABLES_GROUP,))) as tables,
    ):
        async with asyncio.TaskGroup() as group:
            group.create_task(watch(links, lambda event: _concerns_mesh(event, names, subnet)))
            group.create_task(watch(tables, lambda event: table_of(event) == names.mesh_table))


def _concerns_mesh(event: Message, names: KernelNames, subnet: str) -> bool:
    if event.kind in (fmt.NEWLINK, fmt.DELLINK):
        link = rt.parse_link(event)
        if link.name in (names.mesh, names.vxlan) or link.alias == names.table:
            return True
        return link.kind == "vxlan" and not names.owns(link.name)
    if event.kind == fmt.DELADDR:
        return is_in_mesh(rt.parse_address(event).address.partition("/")[0], subnet)
    return event.kind == fmt.DELROUTE and rt.parse_destination(event)[1] == subnet
