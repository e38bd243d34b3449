"""Asks a host's agent for its logs or charts."""

import asyncio
from collections.abc import AsyncGenerator
from http import HTTPStatus
from typing import TypeVar
from urllib.parse import urlencode

import msgspec

from manager.agents.agent_http import read_response_body, read_response_head, request_head
from manager.api.backend import Backend
from shoal.common.engine_http.error_responses import error_from_status
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from shoal.model.states import NodeState

T = TypeVar("T")

ANSWER_SECONDS = 30.0
_MAX_LINE_BYTES = 8 << 20


class _Error(msgspec.Struct):
    message: str


class HostQuery:
    """One question to many hosts."""

    def __init__(self, backend: Backend, path: str) -> None:
        self._backend = backend
        self._path = path
        self._turn = asyncio.Lock()

    async def answers(
        self, node: NodeID, query: msgspec.Struct, kind: type[T]
    ) -> AsyncGenerator[T, None]:
        """Yield the lines of a host's response; close the generator after use.

        Raises:
            ClusterError: the host refuses, or does not answer.
        """
        known = self._backend.operations.memory.node(node)
        if known is None or known.state is NodeState.DOWN:
            raise Unavailable("the host is down")
        await self._wait_for_turn()
        connection = await self._backend.agents.connect(node)
        try:
            target = f"{self._path}?{urlencode({'query': msgspec.json.encode(query)})}"
            connection.writer.write(request_head("GET", target, {"Connection": "close"}))
            async with asyncio.timeout(ANSWER_SECONDS):
                response = await read_response_head(connection, node)
            rest = b""
            async for data in read_response_body(connection, response):
                if response.status != HTTPStatus.OK:
                    raise _refusal(response.status, data)
                *lines, rest = (rest + data).split(b"\n")
                if len(rest) > _MAX_LINE_BYTES:
                    raise Unavailable("its answer is too long")
                for line in lines:
                    await self._wait_for_turn()
                    yield msgspec.json.decode(line, type=kind)
        except TimeoutError as error:
            raise Unavailable(f"no answer within {ANSWER_SECONDS:.0f} seconds") from error
        except (OSError, msgspec.DecodeError) as error:
            raise Unavailable(f"its answer cannot be read: {error}") from error
        finally:
            connection.writer.close()

    async def _wait_for_turn(self) -> None:
        """Let one host go on in each round of the event loop, however many answer at once."""
        async with self._turn:
            await asyncio.sleep(0)


def _refusal(status: int, body: bytes) -> ClusterError:
    message = msgspec.json.decode(body, type=_Error).message
    # An agent without the route forwards it to its manager, or says that it has none.
    if status == HTTPStatus.NOT_FOUND or "not a swarm manager" in message:
        return Unavailable("it runs an earlier version of Shoal")
    return error_from_status(status, message)
