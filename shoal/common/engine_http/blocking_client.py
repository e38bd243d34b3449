"""The blocking HTTP client for Shoal's daemons, for commands that have no event loop."""

import socket
from email.message import Message
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from typing import NamedTuple

from shoal.common.engine_http.client_request import Request, encode_head


class BlockingResponse(NamedTuple):
    """A complete response."""

    status: int
    headers: Message
    body: bytes


def get(connection: socket.socket, target: str) -> BlockingResponse:
    """Send a GET request on a connected socket. Every failure is an OSError."""
    connection.sendall(encode_head(Request("GET", target)))
    try:
        with HTTPResponse(connection) as response:
            response.begin()
            return BlockingResponse(response.status, response.headers, response.read())
    except HTTPException as error:
        raise ConnectionError(f"invalid HTTP response: {error}") from error


def try_get(path: Path, target: str, seconds: float) -> bytes | None:
    """GET from a unix socket; return the body, or None if the daemon is down or refuses."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(seconds)
        try:
            connection.connect(str(path))
            response = get(connection, target)
        except OSError:
            return None
    return response.body if response.status == HTTPStatus.OK else None
