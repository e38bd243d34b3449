"""Forwards DNS queries to other name servers.

Queries go by UDP. If the client used TCP and the answer is truncated, they are repeated by TCP;
a UDP client gets the truncated answer and repeats the query by TCP itself.

The host's name servers are queried from the host's namespace, so loopback resolvers work.
Servers that a user set for a container are queried from inside it: they may be containers on
its networks, and it gains no access that it lacks itself.
"""

import asyncio
import os
import random
import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.model.dns import messages
from shoal.model.formats.addresses import is_ip_address

_log = structlog.get_logger(__name__)
_TOTAL_SECONDS = 4.0
"""Timeout for all attempts together; a client usually waits for 5 seconds."""
_MAX_SERVERS = 3
_PORT = 53

OpenSocket = Callable[[int, int], Awaitable[socket.socket]]
"""Opens a socket, given family and type, in the namespace to query from."""


async def open_here(family: int, kind: int) -> socket.socket:
    """Open a socket in the namespace of this process."""
    return socket.socket(family, kind | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)


class HostServers:
    """Returns the name servers in the host's resolv.conf; reads it again when it changes."""

    def __init__(self, path: Path = Path("/etc/resolv.conf")) -> None:
        self._path = path
        self._read: tuple[int, int] | None = None
        self._servers: tuple[str, ...] = ()

    def __call__(self) -> tuple[str, ...]:
        try:
            status = os.stat(self._path)
        except OSError:
            return ()
        state = (status.st_mtime_ns, status.st_ino)
        if state != self._read:
            self._servers = tuple(parse_resolv_conf(self._path.read_text(errors="replace")))
            self._read = state
        return self._servers


def parse_resolv_conf(text: str) -> Iterator[str]:
    """Yield the name servers in a resolv.conf."""
    for line in text.splitlines():
        words = line.split()
        if len(words) > 1 and words[0] == "nameserver":
            yield words[1]


async def query_servers(
    servers: Sequence[str],
    message: bytes,
    query: messages.Query,
    open_socket: OpenSocket,
    rng: random.Random,
    *,
    by_tcp: bool,
) -> bytes | None:
    """Query the servers in order; return the first useful response, or None.

    An error response is returned only if every other server also fails.
    """
    chosen = [server for server in servers if is_address(server)][:_MAX_SERVERS]
    if len(chosen) == 1:
        chosen *= 2  # a packet may get lost
    end = monotonic() + _TOTAL_SECONDS
    refusal: bytes | None = None
    for number, server in enumerate(chosen):
        query_id = rng.getrandbits(16).to_bytes(2)
        try:
            async with asyncio.timeout((end - monotonic()) / (len(chosen) - number)):
                answer = await _query_server(
                    server, query_id + message[2:], query, open_socket, by_tcp=by_tcp
                )
        except (OSError, EOFError, TimeoutError) as error:
            _log.debug("name server does not answer", server=server, reason=str(error))
            continue
        answer = message[:2] + answer[2:]
        if messages.response_code(answer) not in (
            messages.SERVER_FAILURE,
            messages.NOT_IMPLEMENTED,
            messages.REFUSED,
        ):
            return answer
        refusal = answer
    return refusal


def is_address(server: str) -> bool:
    """Whether the server is an IP address. Resolving a name could loop back here."""
    return is_ip_address(server.partition("%")[0])


async def _query_server(
    server: str, message: bytes, query: messages.Query, open_socket: OpenSocket, *, by_tcp: bool
) -> bytes:
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    with await open_socket(family, socket.SOCK_DGRAM) as made:
        made.connect((server, _PORT))
        answer = await _by_udp(made, message, query)
    if not by_tcp or not messages.is_truncated(answer):
        return answer
    made = await open_socket(family, socket.SOCK_STREAM)
    try:
        await asyncio.get_running_loop().sock_connect(made, (server, _PORT))
        return await _by_tcp(made, message, query)
    finally:
        made.close()


async def _by_udp(made: socket.socket, message: bytes, query: messages.Query) -> bytes:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(made, message)
    while True:
        answer = await loop.sock_recv(made, messages.MAX_TCP)
        if messages.is_answer_to(answer, query, message[:2]):
            return answer


async def _by_tcp(made: socket.socket, message: bytes, query: messages.Query) -> bytes:
    reader, writer = await asyncio.open_connection(sock=made)
    try:
        writer.write(len(message).to_bytes(2) + message)
        answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    finally:
        writer.close()
    if not messages.is_answer_to(answer, query, message[:2]):
        raise EOFError("the response is for another question")
    return answer
