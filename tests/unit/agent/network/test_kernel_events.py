"""Which events mean that the host's routes changed."""

import pytest

from agent.network.kernel_events import routed_link
from agent.network.netlink import route_requests, rtnetlink_format
from agent.network.netlink.channel import Message, Request


@pytest.mark.parametrize(
    ("request_", "link"),
    [
        (route_requests.new_address(5, "10.1.0.7/24"), 5),
        (route_requests.new_link_route(5, "10.2.0.0/16"), 5),
        (route_requests.delete_route(5, "fd01::/64"), 5),
        (route_requests.new_address(5, "fe80::7/64"), None),  # each container's link has one
        (route_requests.new_link_route(5, "fe80::/64"), None),
        (route_requests.default_route(5, "10.1.0.1"), None),
        (route_requests.new_neighbour(5, "10.1.0.1", "02:00:00:00:00:01"), None),
    ],
    ids=lambda each: each.what if isinstance(each, Request) else "",
)
def test_link_local_default_route_and_neighbour_events_are_ignored(
    request_: Request, link: int | None
) -> None:
    assert routed_link(Message(kind=request_.kind, body=request_.body)) == link


def test_link_events_are_ignored() -> None:
    assert routed_link(Message(kind=rtnetlink_format.NEWLINK, body=b"")) is None
