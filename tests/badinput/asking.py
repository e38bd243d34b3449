"""Sends raw HTTP requests to a unix socket, including ones that no library would send."""

import contextlib
import http.client
import json
import socket
from pathlib import Path
from typing import Any, override

import msgspec

SECONDS = 20.0


class Answer(msgspec.Struct, frozen=True):
    """A response; status 0 means that there was none."""

    status: int
    body: bytes

    @property
    def said(self) -> Any:
        if self.body.endswith(b"\r\n") and not self.body.startswith(b"{"):  # attach's errors
            return {"message": self.body.decode().removesuffix("\r\n")}
        return json.loads(self.body) if self.body.strip() else None


def ask(path: Path, method: str, target: str, body: bytes | None = None) -> Answer:
    """Send one well-formed HTTP request; its target and body may be invalid."""
    lines = [f"{method} {target} HTTP/1.1", "Host: docker", "Connection: close"]
    if body is not None:
        lines += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
    head = ("\r\n".join(lines) + "\r\n\r\n").encode()
    return raw(path, head + (body or b""))


class KeptConnection(http.client.HTTPConnection):
    """A keep-alive connection: connecting costs as much as a rejected request."""

    def __init__(self, path: Path) -> None:
        super().__init__("docker")
        self._path = path

    @override
    def connect(self) -> None:
        self.sock = connected(self._path)

    def post(self, target: str, body: bytes, *, is_endless: bool = False) -> Answer:
        """Send a request. Of an endless stream, read only the first line."""
        self.request("POST", target, body, {"Content-Type": "application/json"})
        with self.getresponse() as response:
            if is_endless and response.status == 200:
                line = response.readline()
                self.close()
                return Answer(response.status, line)
            return Answer(response.status, response.read())


def raw(path: Path, *pieces: bytes) -> Answer:
    """Send the bytes unchanged, and return the server's response."""
    with connected(path) as line:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            for piece in pieces:  # the server may respond and close before everything is sent
                line.sendall(piece)
        return _read(line)


def connected(path: Path) -> socket.socket:
    """Return a new connection to the socket."""
    line = socket.socket(socket.AF_UNIX)
    line.settimeout(SECONDS)
    line.connect(str(path))
    return line


def _read(line: socket.socket) -> Answer:
    with line.makefile("rb") as answer:
        try:
            status = int((answer.readline().split() or [b"", b"0"])[1])
            headers = {}
            while (row := answer.readline().strip()) != b"":
                name, _, value = row.partition(b":")
                headers[name.lower()] = value.strip()
            if headers.get(b"transfer-encoding") == b"chunked":
                body = b""
                while size := int(answer.readline() or b"0", 16):
                    body += answer.read(size)
                    answer.readline()
            else:
                length = headers.get(b"content-length")
                body = answer.read(int(length)) if length is not None else b""
        except ConnectionResetError:
            return Answer(0, b"")
    return Answer(status, body)
