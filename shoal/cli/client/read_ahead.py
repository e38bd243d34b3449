"""Sends the reads that a command is about to make together, so that they take one round trip.

The command still makes each read, in its own order, and gets that read's own response or error.
"""

from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from http import HTTPStatus

from shoal.common.engine_http.client import Client, Fetched
from shoal.model.errors import Unavailable

_MAX_REQUESTS = 16  # a server stops reading a connection that has too many waiting


class _Pipeline:
    """Requests that were sent on one connection. `targets` are those not yet read."""

    def __init__(self, client: Client, targets: Sequence[str]) -> None:
        self.targets = deque(targets)
        self.responses: AsyncGenerator[Fetched] = client.pipeline(targets)

    async def read_next(self) -> Fetched:
        self.targets.popleft()
        head, body = await anext(self.responses)
        if head.status >= HTTPStatus.INTERNAL_SERVER_ERROR:  # each might wait for an outage
            self.targets.clear()
        return head, body

    async def read_up_to(self, target: str) -> Fetched | None:
        """Skip to a response, or to the end. None also means that the connection has ended."""
        with suppress(Unavailable):  # the caller sends the request again, and reports that
            while self.targets:
                is_wanted = self.targets[0] == target
                response = await self.read_next()
                if is_wanted:
                    return response
        self.targets.clear()
        return None


class ReadAhead:
    """The announced reads of one client.

    A response is used once. Any other request discards all responses, so a read that follows a
    write is never answered with the state before it.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._announced: list[str] = []
        self._pipeline: _Pipeline | None = None
        self._requests = 0

    def announce(self, targets: Sequence[str]) -> None:
        self._announced = list(targets[:_MAX_REQUESTS])

    async def response_to(self, method: str, target: str) -> Fetched | None:
        """Call it before each request. Without a response, the caller sends the request."""
        wanted = target if method == "GET" else ""
        announced, self._announced = self._announced, []
        pipeline, self._pipeline = self._pipeline, None  # no other task may read it meanwhile
        self._requests += 1
        number, response = self._requests, None
        if pipeline is not None:  # after its last response, the connection is free again
            response = await pipeline.read_up_to("" if announced else wanted)
        if wanted in announced[:-1]:
            if pipeline is not None:
                await pipeline.responses.aclose()
            pipeline = _Pipeline(self._client, announced[announced.index(wanted) :])
            response = await pipeline.read_next()
        if pipeline is not None and pipeline.targets and number == self._requests:
            self._pipeline = pipeline
        elif pipeline is not None:
            await pipeline.responses.aclose()
        return response

    async def aclose(self) -> None:
        if self._pipeline is not None:
            await self._pipeline.responses.aclose()
            self._pipeline = None
