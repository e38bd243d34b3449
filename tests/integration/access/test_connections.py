"""Connections from before the cluster's first client certificate."""

import asyncio
import json
from contextlib import AsyncExitStack

from tests.integration.access.port import Port


async def test_failed_handshake_closes_older_connections_once_they_are_idle(port: Port) -> None:
    """A browser must then open a new one, on which it is asked for a certificate."""
    login = json.dumps({"code": (await port.invite())["code"]}).encode()
    async with asyncio.timeout(30), AsyncExitStack() as stack:

        async def connect(request, tls):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.number, ssl=tls)
            stack.callback(writer.close)
            stack.callback(writer.transport.abort)
            writer.write(request)
            return reader, writer

        idle, _ = await connect(b"HEAD / HTTP/1.1\r\nHost: m\r\n\r\n", port.tls())
        await idle.readuntil(b"\r\n\r\n")
        busy, upload = await connect(
            b"POST /auth/login HTTP/1.1\r\nHost: m\r\nContent-Type: application/json\r\n"
            b"Expect: 100-continue\r\nContent-Length: %d\r\n\r\n" % len(login),
            port.tls(),
        )
        assert b" 100 " in await busy.readuntil(b"\r\n\r\n")

        await port.certificate("viewer")
        refused, _ = await connect(b"no handshake", None)
        await refused.read()

        assert await idle.read() == b""
        upload.write(login)
        head, _, body = (await busy.read()).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200")
        assert json.loads(body)["token"]
