"""A real HTTP server in a thread that records its requests."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer
from typing import Any, NamedTuple, override


class Received(NamedTuple):
    method: str
    path: str
    headers: Message
    body: bytes


class HttpReceiver:
    def __init__(self) -> None:
        self.url = ""
        self.status = 200
        self.body = b""
        self.requests: list[Received] = []

    def alerts(self, cause: str) -> list[Any]:
        """Return the JSON bodies of the webhooks with this cause."""
        posted = (
            json.loads(request.body) for request in self.requests if request.method == "POST"
        )
        return [alert for alert in posted if alert["cause"] == cause]


@contextmanager
def http_receiver(address: str = "127.0.0.1") -> Iterator[HttpReceiver]:
    receiver = HttpReceiver()

    class Handler(BaseHTTPRequestHandler):
        timeout = 60

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            receiver.requests.append(Received(self.command, self.path, self.headers, body))
            self.send_response(receiver.status)
            self.send_header("Location", "/elsewhere")
            self.end_headers()
            self.wfile.write(receiver.body)

        def do_GET(self) -> None:
            self.do_POST()

        @override
        def log_message(self, format: str, *args: Any) -> None:
            return

    # Not HTTPServer, which resolves its own host name.
    with TCPServer((address, 0), Handler) as server:
        receiver.url = f"http://{address}:{server.server_address[1]}"
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield receiver
        finally:
            server.shutdown()
            thread.join()
