"""Holds Traefik's connections to a backend until it has a running task again.

For backends listed in `Routing.held`, Traefik connects to the agent on a loopback address. The
agent waits for a task, connects to it and relays bytes without parsing them. So holding works
for any protocol, and Traefik handles each request once. A connection to a backend in
`Routing.wakes` also makes the agent ask a manager to wake its service.
"""

import asyncio
import contextlib
import random
import select
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from weakref import WeakValueDictionary

import structlog
from yarl import URL

from agent.ingress.traefik_config import HOLD_PORT, hold_addresses
from agent.network.published_ports.userland_proxy import relay
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.model.defaults import HOLD_SECONDS, WAKE_SECONDS
from shoal.model.errors import ClusterError
from shoal.model.ids import ServiceID
from shoal.model.ingress.delivery import Routing

_log = structlog.get_logger(__name__)

MAX_HELD = 1000
_CHECK_SECONDS, _CONNECT_SECONDS, _RETRY_SECONDS, _REFUSE_SECONDS = 1.0, 2.0, 0.1, 5.0
_TURNS, _TURN_SECONDS = 4, 0.1
"""Rate limit for releasing held connections, so a task's accept backlog does not overflow."""
_UNAVAILABLE = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=utf-8\r\n"
    b"Content-Length: 20\r\nConnection: close\r\n\r\nno available server\n"
)
_TLS_OR_HTTP_2 = (b"\x16", b"PRI * ")

NewSocket = Callable[[socket.AddressFamily], socket.socket]
"""Opens a TCP socket in Traefik's network namespace."""
Wake = Callable[[ServiceID], Awaitable[None]]
"""Asks a manager to wake a service; raises `ClusterError`."""


class HeldConnections:
    """The connections of one Traefik that are waiting for a backend task."""

    def __init__(self, wake: Wake, seconds: float | None = None, limit: int = MAX_HELD) -> None:
        self._wake = wake
        self._seconds = seconds
        self._limit = limit
        self._routing: Routing | None = None
        self._backends: dict[str, str] | None = None
        self._changed = asyncio.Event()  # replaced after each change
        self._turns = WeakValueDictionary[str, asyncio.Semaphore]()
        self._waiting = Counter[str]()  # by hold address
        self._waking: set[str] = set()
        self.count = 0

    def update(self, routing: Routing) -> None:
        """Apply new routes; the firewall must already be open for their tasks."""
        self._routing, self._backends = routing, None
        self._changed.set()
        self._changed = asyncio.Event()

    async def serve(self, listener: socket.socket, new_socket: NewSocket) -> None:
        """Accept connections until cancelled."""
        listener.setblocking(False)
        listener.listen(socket.SOMAXCONN)
        async with asyncio.TaskGroup() as group:
            while True:
                try:
                    client, _ = await asyncio.get_running_loop().sock_accept(listener)
                except OSError as error:
                    _log.warning("failed to hold request", reason=str(error))
                    await asyncio.sleep(_CHECK_SECONDS)
                else:
                    group.create_task(self._handle(client, new_socket), name="held request")
                    if (address := client.getsockname()[0]) not in self._waking:
                        self._waking.add(address)
                        group.create_task(self._keep_awake(address), name="wake")

    async def _keep_awake(self, address: str) -> None:
        """Wake a backend's service for as long as connections wait for it.

        The call is repeated, because it may fail, or reach a manager just before the service
        falls asleep.
        """
        try:
            while self._waiting[address]:
                if (service := self._service_to_wake(address)) is not None:
                    try:
                        await self._wake(service)
                    except ClusterError as error:
                        _log.warning("service not woken", service=service, reason=str(error))
                await wait_for_event(self._changed, _CHECK_SECONDS)
        finally:
            self._waking.discard(address)
            if not self._waiting[address]:
                del self._waiting[address]

    async def _handle(self, client: socket.socket, new_socket: NewSocket) -> None:
        with client, contextlib.suppress(OSError), contextlib.ExitStack() as turn:
            client.setblocking(False)
            is_full = self.count >= self._limit
            task = None if is_full else await self._hold(client, new_socket, turn)
            if task is None:
                await _refuse(client)
                return
            with task:
                for end in (client, task):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                asyncio.get_running_loop().call_later(_TURN_SECONDS, turn.close)
                await relay(client, task, turn.close)

    async def _hold(
        self, client: socket.socket, new_socket: NewSocket, turn: contextlib.ExitStack
    ) -> socket.socket | None:
        """Wait for a task and connect to it; None on timeout or client disconnect.

        Closing `turn` releases the backend's next connection.
        """
        address = client.getsockname()[0]
        usual = HOLD_SECONDS if self._service_to_wake(address) is None else WAKE_SECONDS
        deadline = monotonic() + (self._seconds or usual)
        turns = self._turns.setdefault(address, asyncio.Semaphore(_TURNS))
        self.count += 1
        self._waiting[address] += 1
        try:
            while await self._wait_for_task(client, address, deadline):
                await turns.acquire()
                turn.callback(turns.release)
                servers, _ = self._state_of(address)
                if servers and not _is_closed(client):
                    server = random.choice(servers)  # noqa: S311 - load balancing
                    if (task := await _connect(server, new_socket)) is not None:
                        return task
                turn.close()
                await asyncio.sleep(_RETRY_SECONDS)
        finally:
            self.count -= 1
            self._waiting[address] -= 1
        return None

    async def _wait_for_task(
        self, client: socket.socket, address: str, deadline: float
    ) -> bool:
        """Return whether the backend has a task before the deadline."""
        while monotonic() < deadline and not _is_closed(client):
            servers, is_held = self._state_of(address)
            if servers or not is_held:
                return bool(servers)
            await wait_for_event(self._changed, min(deadline - monotonic(), _CHECK_SECONDS))
        return False

    def _state_of(self, address: str) -> tuple[list[tuple[str, int]], bool]:
        """Return a hold address's backend tasks, and whether the backend is held."""
        if self._routing is None:  # the agent restarted and has no routes yet
            return [], True
        services, name = self._routing.http.get("services", {}), self._backend_at(address)
        servers = services.get(name, {}).get("loadBalancer", {}).get("servers", ())
        tasks = filter(None, (_task_at(server["url"]) for server in servers))
        return list(tasks), name in self._routing.held

    def _service_to_wake(self, address: str) -> ServiceID | None:
        return self._routing.wakes.get(self._backend_at(address)) if self._routing else None

    def _backend_at(self, address: str) -> str:
        if self._backends is None:
            services = self._routing.http.get("services", {}) if self._routing else {}
            self._backends = {at: name for name, at in hold_addresses(services).items()}
        return self._backends.get(address, "")


def _task_at(text: str) -> tuple[str, int] | None:
    """Parse a task's IP and port from a URL; None for a name or a hold address."""
    try:
        url = URL(text)
        address = ip_address(url.host or "")
    except ValueError:
        return None
    is_loop = address.is_loopback and url.port == HOLD_PORT
    return None if is_loop or not url.port else (str(address), url.port)


def _is_closed(client: socket.socket) -> bool:
    """Whether Traefik closed the connection, so its request must be dropped."""
    poll = select.poll()
    poll.register(client, select.POLLRDHUP)
    return bool(poll.poll(0))


async def _connect(server: tuple[str, int], new_socket: NewSocket) -> socket.socket | None:
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
        task = stack.enter_context(new_socket(family))
        task.setblocking(False)
        async with asyncio.timeout(_CONNECT_SECONDS):
            await asyncio.get_running_loop().sock_connect(task, server)
        stack.pop_all()
        return task
    return None


async def _refuse(client: socket.socket) -> None:
    """Respond with 503 and drain the request; an early close would lose the 503."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(_REFUSE_SECONDS):
        start = await loop.sock_recv(client, 4096)
        if start and not start.startswith(_TLS_OR_HTTP_2):
            await loop.sock_sendall(client, _UNAVAILABLE)
            while await loop.sock_recv(client, 65536):
                continue
