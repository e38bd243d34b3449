"""Fake agents that only report their images and accept copies."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import msgspec

from manager.agents.connector import AgentConnection
from shoal.model.apps.files.project_binds import SeedState
from shoal.model.ids import NodeID


class Agents:
    """Implements `AgentConnector` over unix sockets.

    Attributes:
        images: for each node, the images it has: digest to whether no registry has it.
        asked: the nodes that were queried for an image, in order.
        for_app: whether a node's last copy was made for an app.
        logins: the `X-Registry-Auth` of a node's last copy.
        refusal: the error with which every copy fails.
        seeds: the states of volumes, by node and name.
    """

    def __init__(self, directory: Path, images: dict[str, dict[str, bool]]) -> None:
        self._directory = directory
        self.images = images
        self.for_app: dict[str, bool] = {}
        self.logins: dict[str, str] = {}
        self.refusal = ""
        self.asked: list[str] = []
        self.seeds: dict[tuple[str, str], SeedState] = {}

    async def connect(self, node: NodeID) -> AgentConnection:
        path = self._directory / node
        return AgentConnection(*await asyncio.open_unix_connection(path))

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Agents]:
        servers = [
            await asyncio.start_unix_server(self._handler(node), self._directory / node)
            for node in self.images
        ]
        try:
            yield self
        finally:
            for server in servers:
                server.close()

    def _handler(self, node: str) -> Callable[..., Coroutine[Any, Any, None]]:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            if login := re.search(r"X-Registry-Auth: (\S+)", head):
                self.logins[node] = login[1]
            writer.write(self._answer(node, *head.split()[:2]))
            await writer.drain()
            writer.close()

        return serve

    def _answer(self, node: str, method: str, target: str) -> bytes:
        query = parse_qs(urlsplit(target).query)
        if target.startswith("/shoal/v1/volume/seed"):
            return _json(self.seeds.get((node, query["name"][0]), SeedState()))
        digest = query["image"][0].partition("@")[2]
        if method == "POST" and self.refusal:
            return _json({"message": self.refusal}).replace(b"200 OK", b"404 Not Found")
        if method == "POST":
            self.images[node][digest] = True
            self.for_app[node] = query["for_app"] == ["1"]
            return b"HTTP/1.1 204 No Content\r\n\r\n"
        self.asked.append(node)
        if digest not in self.images[node]:
            return b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"
        told = {"Digest": digest, "TaggedAt": "", "MadeHere": self.images[node][digest]}
        return _json({**told, "Now": "2026-01-01T00:00:00+00:00"})


def _json(answer: object) -> bytes:
    body = msgspec.json.encode(answer)
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body) + body


def nodes_with(agents: Agents, digest: str) -> Sequence[str]:
    """The nodes that have an image."""
    return [node for node, images in agents.images.items() if digest in images]
