"""A visitor of an app, whose requests alternate between the nodes."""

import itertools
import ssl
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from queue import Empty, SimpleQueue
from typing import NamedTuple
from urllib.parse import urlsplit

PAUSE = 0.2
_TIMEOUT = 60
"""Shoal holds requests while a service with a volume restarts; they are late, but not lost."""
_ANY_CERTIFICATE = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_ANY_CERTIFICATE.check_hostname, _ANY_CERTIFICATE.verify_mode = False, ssl.CERT_NONE


class Visit(NamedTuple):
    """One request, with the `time.monotonic` of its end."""

    ended: float
    failed: bool
    text: str
    """The page, or what went wrong."""


def visit(address: str, url: str) -> Visit:
    """Request a URL from the node with this IP address, on a new connection."""
    with closing(_connection(address, url)) as connection:
        return _request(connection, url)


def _connection(address: str, url: str) -> HTTPConnection:
    parts = urlsplit(url)
    if parts.scheme == "https":
        return HTTPSConnection(address, context=_ANY_CERTIFICATE, timeout=_TIMEOUT)
    return HTTPConnection(address, parts.port, timeout=_TIMEOUT)


def _request(connection: HTTPConnection, url: str) -> Visit:
    """Send one request, and never repeat it. A closed connection is opened again first."""
    _, _, domain, path = url.split("/", 3)
    try:
        connection.request("GET", f"/{path}", headers={"Host": domain})
        response = connection.getresponse()
        page = " ".join(response.read().decode().split())
    except (OSError, HTTPException) as error:
        connection.close()
        return Visit(time.monotonic(), True, repr(error))
    if response.status == 200 and page:
        return Visit(time.monotonic(), False, page)
    return Visit(time.monotonic(), True, f"status {response.status}: {page[:120]}")


@contextmanager
def visiting(addresses: Sequence[str], urls: Sequence[str]) -> Iterator[list[Visit]]:
    """Send requests at a steady rate; after the block, the list has their results.

    Like a browser, the visitor reuses idle connections. TLS handshakes would otherwise take
    more processor time than the deploys.
    """
    visits: list[Visit] = []
    requests: list[Future[Visit]] = []
    idle = {target: SimpleQueue() for target in itertools.product(addresses, urls)}
    leave = threading.Event()

    def request(address: str, url: str) -> Visit:
        try:
            connection = idle[address, url].get_nowait()
        except Empty:
            connection = connections.enter_context(closing(_connection(address, url)))
        result = _request(connection, url)
        idle[address, url].put(connection)
        return result

    def send() -> None:
        for address, url in itertools.cycle(idle):
            requests.append(pool.submit(request, address, url))
            if leave.wait(PAUSE):
                return

    with ExitStack() as connections, ThreadPoolExecutor(50) as pool:
        sending = pool.submit(send)
        try:
            yield visits
        finally:
            leave.set()
            sending.result()
    visits += sorted(request.result() for request in requests)
