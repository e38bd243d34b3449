"""Probing a port with a connection attempt, without waking the listening program."""

import socket

import pytest

from manager.membership.port_probe import is_host_up, is_listening


@pytest.mark.parametrize(("host", "named"), [("127.0.0.1", "127.0.0.1"), ("::1", "[::1]")])
async def test_probe_detects_listener_without_waking_it(host: str, named: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as listener:
        listener.setblocking(False)
        listener.bind((host, 0))
        address = f"{named}:{listener.getsockname()[1]}"
        assert not await is_listening(address)
        assert await is_host_up(address)
        listener.listen()
        assert await is_listening(address)
        assert await is_host_up(address)
        with pytest.raises(BlockingIOError):
            listener.accept()
