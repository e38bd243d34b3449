"""An agent that accepts the TCP connection gets extra time for the TLS handshake."""

import asyncio
import socket
import ssl

import pytest

from manager.agents.connections import HANDSHAKE_SECONDS, connect_to_agent
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID


@pytest.mark.looptime
async def test_handshake_with_busy_agent_times_out() -> None:
    loop, context = asyncio.get_running_loop(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    began = loop.time()
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        pytest.raises(Unavailable, match="node w1 does not respond: timed out"),
    ):
        await connect_to_agent(NodeID("id"), "w1", listener.getsockname(), context)
    assert loop.time() - began >= HANDSHAKE_SECONDS
