"""Asks every host that is up for an HTTP-01 response, as the authority will.

The authority may reach any of them, also one that only forwards, and each of its failures
counts against a limit. A host that `--node-label` leaves out may keep the port closed or give
it to another program, or it would stop all renewals for good.
"""

import asyncio

import aiohttp
from yarl import URL

from manager.ingress.proxy_service import ingress_nodes, is_chosen
from manager.serving import is_down
from manager.view import View
from shoal.common.http_client import failure_reason, read_small_body
from shoal.model.errors import ResourceExhausted
from shoal.model.ingress.certificates import CHALLENGE_PATH
from shoal.model.objects import Node

_TIMEOUT = aiohttp.ClientTimeout(total=5)
_POLL_SECONDS = 0.2
_MAX_BODY = 4096
_NAMED_HOSTS = 5


class NotAnswered(Exception):
    """An ingress host does not give the response; the authority has not been asked to look."""


class ChallengeCheck:
    """Polls `port` of the hosts that are up, and gives up after `seconds`."""

    def __init__(self, view: View, port: int = 80, seconds: float = 30.0) -> None:
        self._view = view
        self._port = port
        self._seconds = seconds

    async def wait_until_answered(self, name: str, token: str, response: str) -> None:
        """Return once all hosts answer in the same round; raises `NotAnswered`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._seconds
        connector = aiohttp.TCPConnector(force_close=True)
        async with aiohttp.ClientSession(
            connector=connector, timeout=_TIMEOUT, headers={"Host": name}
        ) as session:
            while problems := await self._problems(session, token, response):
                if loop.time() >= deadline:
                    raise NotAnswered(
                        f"every ingress host must answer the challenge on port {self._port}"
                        f" before the authority is asked: {'; '.join(problems[:_NAMED_HOSTS])}"
                    )
                await asyncio.sleep(_POLL_SECONDS)

    async def _problems(
        self, session: aiohttp.ClientSession, token: str, response: str
    ) -> list[str]:
        if not any(node.addr for node in ingress_nodes(self._view)):
            return ["no ingress host is up"]
        nodes = [node for node in self._view.nodes() if self._is_asked(node)]
        async with asyncio.TaskGroup() as group:
            asked = [group.create_task(self._ask(session, n, token, response)) for n in nodes]
        return [
            f"{node.hostname} ({node.addr}): {task.result()}"
            for node, task in zip(nodes, asked, strict=True)
            if task.result()
        ]

    def _is_asked(self, node: Node) -> bool:
        if not node.addr or is_down(node):
            return False
        taken = {(one.protocol, one.port) for one in node.taken_ports}
        return ("tcp", self._port) not in taken or is_chosen(self._view, node)

    async def _ask(
        self, session: aiohttp.ClientSession, node: Node, token: str, response: str
    ) -> str:
        url = URL.build(
            scheme="http", host=node.addr, port=self._port, path=CHALLENGE_PATH + token
        )
        try:
            async with session.get(url, allow_redirects=False) as answer:
                if answer.status != 200:
                    return f"status {answer.status}"
                body = await read_small_body(answer, _MAX_BODY)
        except (aiohttp.ClientConnectorError, TimeoutError) as error:
            return failure_reason(error) if is_chosen(self._view, node) else ""
        except (aiohttp.ClientError, OSError, ResourceExhausted) as error:
            return failure_reason(error)
        return "" if body.strip() == response.encode() else "another server answers"
