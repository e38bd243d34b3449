"""Requests and websockets through HTTPS. Nothing is retried, so every failure counts."""

import asyncio
import ssl
from collections import Counter

import aiohttp
from msgspec import Struct

from shoal.common.outbound.http_client import failure_reason

TIMEOUT_SECONDS = 30.0
_REQUESTS_PER_CONNECTION = 20
_MESSAGE_SECONDS = 1.0


class Chat(Struct, kw_only=True):
    """An open websocket: its ingress host, the task that serves it, and when it broke."""

    socket: aiohttp.ClientWebSocketResponse
    address: str
    task: str = ""
    answers: int = 0
    broken_in: str = ""


class Load:
    """Counts by `phase`, which the caller sets."""

    def __init__(self, trust: ssl.SSLContext) -> None:
        self._trust = trust
        self.phase = "start"
        self.requests: Counter[str] = Counter()
        self.failures: Counter[str] = Counter()
        self.slowest = 0.0

    def session(self) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._trust, limit=0),
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_SECONDS),
        )

    async def keep_asking(self, address: str, name: str, pause: float) -> None:
        """Send requests until cancelled, on new and reused connections."""
        loop = asyncio.get_running_loop()
        while True:
            async with self.session() as session:
                for _ in range(_REQUESTS_PER_CONNECTION):
                    began = loop.time()
                    status, text = await ask(session, address, name)
                    took = loop.time() - began
                    self.requests[self.phase] += 1
                    self.slowest = max(self.slowest, took)
                    if status != 200:
                        self.failures[f"{self.phase}, {address}: {status} {text[:80]}"] += 1
                    await asyncio.sleep(pause - took)

    async def keep_chatting(self, chat: Chat) -> None:
        """Exchange messages until the websocket breaks."""
        try:
            while True:
                await chat.socket.send_str("?")
                chat.task = await chat.socket.receive_str(timeout=TIMEOUT_SECONDS)
                chat.answers += 1
                await asyncio.sleep(_MESSAGE_SECONDS)
        except (aiohttp.ClientError, aiohttp.WSMessageTypeError, OSError):
            chat.broken_in = self.phase


async def ask(session: aiohttp.ClientSession, address: str, name: str) -> tuple[int, str]:
    """Return status and body, or 0 and the error. A POST is never auto-retried."""
    try:
        async with session.post(
            f"https://{address}/", data=b"x", headers={"Host": name}, server_hostname=name
        ) as answer:
            return answer.status, await answer.text()
    except (aiohttp.ClientError, OSError) as error:
        return 0, failure_reason(error)


async def open_chat(session: aiohttp.ClientSession, address: str, name: str) -> Chat:
    socket = await session.ws_connect(
        f"wss://{address}/chat", headers={"Host": name}, server_hostname=name
    )
    return Chat(socket=socket, address=address)
