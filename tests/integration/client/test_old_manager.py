"""Commands that also work with a manager that lacks their newer routes."""

import asyncio
from contextlib import aclosing

from shoal.cli.backup.volume_schedule import cluster_status
from shoal.cli.client.api import Client

BODY = b'{"message":"page not found"}'


async def not_found(reader, writer):
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: %d\r\n\r\n%s" % (len(BODY), BODY))
    writer.close()


async def test_backup_status_omits_volumes_if_the_manager_has_no_such_route(tmp_path):
    socket = str(tmp_path / "sock")
    async with (
        await asyncio.start_unix_server(not_found, socket),
        aclosing(Client("m1", socket)) as client,
    ):
        assert await cluster_status(client) is None
