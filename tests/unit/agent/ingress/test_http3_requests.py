"""A stopping Traefik waits for the requests that its connections to backends show."""

import asyncio
from ipaddress import ip_address
from itertools import count

import pytest

from agent.ingress import http3_requests
from agent.ingress.traefik_config import HOLD_PORT
from agent.network.connections.tcp_activity import Connection

BACKEND = ("10.1.0.5", 80)


def connection(peer: tuple[str, int], number: int = 0) -> Connection:
    return Connection(
        key=(number, b""),
        is_inbound=False,
        peer=ip_address(peer[0]),
        peer_port=peer[1],
        sent_ago=0,
        received_ago=0,
        received=0,
    )


async def polls_until_stop(connections_at) -> int:
    polls = count()
    async with asyncio.timeout(10):
        await http3_requests.wait_for_requests(
            lambda: connections_at(next(polls)), lambda: frozenset([BACKEND])
        )
    return next(polls)


@pytest.fixture(autouse=True)
def short_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http3_requests, "_POLL_SECONDS", 0.001)


@pytest.mark.parametrize("peer", [BACKEND, ("127.3.2.1", HOLD_PORT)])
async def test_request_in_progress_is_awaited(peer: tuple[str, int]) -> None:
    assert await polls_until_stop(lambda poll: [connection(peer)] * (poll < 5)) == 6


async def test_health_checks_and_other_servers_do_not_keep_traefik() -> None:
    assert await polls_until_stop(lambda poll: [connection(BACKEND, poll)]) == 2
    assert await polls_until_stop(lambda _: [connection(("192.0.2.1", 4318))]) == 1


async def test_wait_for_a_busy_client_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http3_requests, "LIMIT_SECONDS", 0.05)
    await polls_until_stop(lambda _: [connection(BACKEND)])
