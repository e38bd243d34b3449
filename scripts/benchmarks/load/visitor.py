"""A visitor who uses one IP address, and opens a new HTTPS connection for each request."""

import asyncio
import itertools
import os
import ssl
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple


class Visit(NamedTuple):
    """A request. `began` is of `time.monotonic`; `failure` is empty after status 200."""

    began: float
    seconds: float
    failure: str


class Visitor:
    """Begins requests at a fixed rate, whether or not the earlier ones have ended."""

    def __init__(self, address: str, domain: str, rate: float, timeout: float) -> None:
        self._address = address
        self._domain = domain
        self._rate = rate
        self._timeout = timeout
        self._tls = any_certificate()
        self.stop = threading.Event()
        self.visits: list[Visit] = []
        self._lag = 0.0

    async def run(self) -> None:
        # A real visitor has its own processor. Starved by the hosts, this thread times out.
        with suppress(PermissionError):  # `visitor_lag_s` shows it then
            os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
        began = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for number in itertools.count(1):
                if self.stop.is_set():
                    return
                group.create_task(self._visit())
                await asyncio.sleep(began + number / self._rate - time.monotonic())
                self._lag = max(self._lag, time.monotonic() - began - number / self._rate)

    async def _visit(self) -> None:
        began = time.monotonic()
        try:
            async with asyncio.timeout(self._timeout):
                failure = await self._request()
        except (OSError, EOFError) as error:
            failure = type(error).__name__
        self.visits.append(Visit(began, time.monotonic() - began, failure))

    async def _request(self) -> str:
        reader, writer = await asyncio.open_connection(
            self._address, 443, ssl=self._tls, server_hostname=self._domain
        )
        try:
            writer.write(f"GET / HTTP/1.0\r\nHost: {self._domain}\r\n\r\n".encode())
            status = (await reader.read())[9:12].decode(errors="replace")
        finally:
            writer.transport.abort()  # closing would wait for a server that may be gone
        return "" if status == "200" else f"status {status or 'missing'}"

    def first_success_after(self, moment: float) -> float | None:
        """Return the seconds until a request that began after `moment` had succeeded."""
        ends = (v.began + v.seconds for v in self.visits if v.began > moment and not v.failure)
        end = min(ends, default=None)
        return None if end is None else end - moment

    def summary(self) -> dict[str, Any]:
        """A `visitor_lag_s` above a few tenths means that its times show a lack of CPU."""
        return {
            "requests": len(self.visits),
            "failed": dict(Counter(visit.failure for visit in self.visits if visit.failure)),
            "visitor_lag_s": round(self._lag, 2),
            "slowest_s": round(max((visit.seconds for visit in self.visits), default=0.0), 2),
        }


def any_certificate() -> ssl.SSLContext:
    """Return a client's context that accepts the certificate of a sandbox."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@contextmanager
def visiting(
    address: str, domain: str, rate: float = 20.0, timeout: float = 10.0
) -> Iterator[Visitor]:
    """Send requests during the block. All of them have ended after it."""
    visitor = Visitor(address, domain, rate, timeout)
    thread = threading.Thread(target=lambda: asyncio.run(visitor.run()), name="visitor")
    thread.start()
    try:
        yield visitor
    finally:
        visitor.stop.set()
        thread.join()
