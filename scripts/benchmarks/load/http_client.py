"""Send HTTP requests without a pause.

`http_client.py SOCKET SECONDS CLIENTS METHOD PATH [BODY]`

Needs only Python. Each client is a connection that sends the next request as soon as the last
was answered; if the server closes the connection, it opens a new one. With `-` for SECONDS,
it sends one request for each word on standard input, which replaces `WORD` in path and body.
Prints a JSON object: the duration, responses per second and their median time in milliseconds.
"""

import itertools
import json
import math
import selectors
import socket
import sys
import time

_CHUNK = 1 << 20
_LAST_CHUNK = b"0\r\n\r\n"


class Client:
    """One connection, and the response that is being received."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.open()

    def open(self) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(self._path)

    def ask(self, request: bytes) -> None:
        """Send a request and start its timer."""
        self._pieces: list[bytes] = []
        self._left: int | None = None
        self.closes = False
        self.began = time.perf_counter()
        self.socket.sendall(request)

    def is_answered(self) -> bool:
        """Read what has arrived; return whether the response is complete."""
        piece = self.socket.recv(_CHUNK)
        if not piece:
            raise SystemExit("the connection closed in the middle of a response")
        if not self._pieces:
            head, _, piece = piece.partition(b"\r\n\r\n")  # the header comes in one piece
            self._read_head(head.lower())
        self._pieces.append(piece)
        if self._left is None:
            return b"".join(self._pieces[-2:]).endswith(_LAST_CHUNK)  # JSON has no CR
        self._left -= len(piece)
        return self._left <= 0

    def _read_head(self, head: bytes) -> None:
        first, *fields = head.split(b"\r\n")
        if not first.split()[1].startswith(b"2"):
            raise SystemExit(f"refused: {first.decode()}")
        for field in fields:
            name, _, value = field.partition(b":")
            if name == b"content-length":
                self._left = int(value)
            elif name == b"connection":
                self.closes = value.strip() == b"close"


def main(path: str, limit: str, clients: int, method: str, target: str, body: str) -> None:
    """Send requests for `limit` seconds, or one for each word on standard input.

    Waits for all responses, so that the server is idle when the next one is measured.
    """
    words = iter(sys.stdin.read().split()) if limit == "-" else itertools.repeat("")
    seconds = math.inf if limit == "-" else float(limit)
    ready = selectors.DefaultSelector()
    times = []

    def ask(client: Client) -> None:
        word = next(words, None)
        if word is None or time.perf_counter() - start > seconds:
            ready.unregister(client.socket)
            return
        data = body.replace("WORD", word).encode()
        head = f"{method} {target.replace('WORD', word)} HTTP/1.1\r\nHost: docker\r\n"
        if data:
            head += f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n"
        client.ask(head.encode() + b"\r\n" + data)

    start = time.perf_counter()
    for _ in range(clients):
        client = Client(path)
        ready.register(client.socket, selectors.EVENT_READ, client)
        ask(client)
    while ready.get_map():
        for key, _ in ready.select():
            client = key.data
            if not client.is_answered():
                continue
            times.append(time.perf_counter() - client.began)
            if client.closes:
                ready.unregister(client.socket)
                client.socket.close()
                client.open()
                ready.register(client.socket, selectors.EVENT_READ, client)
            ask(client)
    took = time.perf_counter() - start
    if not times:
        raise SystemExit("no request was sent")
    p50_ms = sorted(times)[len(times) // 2] * 1e3
    print(json.dumps({"seconds": took, "a_second": len(times) / took, "p50_ms": p50_ms}))


main(
    sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4], sys.argv[5], "".join(sys.argv[6:])
)
