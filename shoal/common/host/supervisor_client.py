"""The asyncio client with which the agent and manager call the supervisor.

Requests are sent one at a time over the control channel. Callers may set a shorter deadline
with `asyncio.timeout`; the timeout here keeps a hung supervisor from blocking them forever.
"""

import asyncio
import socket
from collections.abc import Sequence

import msgspec

from shoal.common.aio.waiting import wait_until_readable
from shoal.common.host.supervisor_messages import (
    MAX_DESCRIPTORS,
    MAX_MESSAGE,
    DropDescriptor,
    HoldEtcd,
    KeepDescriptor,
    NeedTime,
    NumberedRequest,
    Ready,
    Reply,
    Request,
    StartEtcd,
    StartManager,
    Status,
    StopEtcd,
    StopManager,
    TakeDescriptors,
)
from shoal.common.linux.descriptor_passing import receive_descriptors
from shoal.model.errors import FailedPrecondition, Unavailable

# Longer than the supervisor waits for a child to stop (10 s), so that its reply arrives.
_DEADLINE = 20.0


class SupervisorClient:
    """Client for the supervisor; owns the descriptor that `main(config, control_fd)` gets."""

    def __init__(self, control_fd: int) -> None:
        self._socket = socket.socket(fileno=control_fd)
        self._socket.setblocking(False)
        self._lock = asyncio.Lock()
        self._number = 0

    def close(self) -> None:
        self._socket.close()

    async def start_manager(self) -> Reply:
        return await self._ask(StartManager())

    async def stop_manager(self) -> Reply:
        return await self._ask(StopManager())

    async def start_etcd(
        self,
        argv: Sequence[str],
        env: dict[str, str] | None = None,
        once: Sequence[str] = (),
    ) -> Reply:
        """Start etcd and return once it has started; `once` adds flags for this start only."""
        return await self._ask(StartEtcd(tuple(argv), env or {}, tuple(once)))

    async def stop_etcd(self, *, purge_state: bool) -> Reply:
        return await self._ask(StopEtcd(purge_state))

    async def hold_etcd(self) -> Reply:
        return await self._ask(HoldEtcd())

    async def status(self) -> Reply:
        return await self._ask(Status())

    async def ready(self) -> None:
        """Report readiness, for systemd and anything else that waits for this host."""
        await self._ask(Ready())

    async def need_time(self, seconds: float) -> None:
        """Extend the time that the supervisor and systemd wait for containers to stop."""
        await self._ask(NeedTime(seconds))

    async def keep_descriptor(
        self, name: str, descriptor: int, *, over_restarts: bool = False
    ) -> None:
        """Give the supervisor a copy of a descriptor under a name, which must not be empty."""
        await self._ask(KeepDescriptor(name, over_restarts), descriptor)

    async def drop_descriptor(self, name: str) -> None:
        await self._ask(DropDescriptor(name))

    async def take_descriptors(self) -> dict[str, int]:
        """Return copies of all kept descriptors by name; the caller must close them."""
        taken: dict[str, int] = {}
        after = ""
        while True:
            reply, descriptors = await self._exchange(TakeDescriptors(after))
            taken.update(zip(reply.names, descriptors, strict=True))
            if not reply.names:
                return taken
            after = reply.names[-1]

    async def _ask(self, request: Request, descriptor: int | None = None) -> Reply:
        return (await self._exchange(request, descriptor))[0]

    async def _exchange(
        self, request: Request, descriptor: int | None = None
    ) -> tuple[Reply, list[int]]:
        # The lock is held until the reply arrives, because only one request may be open.
        async with self._lock:
            try:
                async with asyncio.timeout(_DEADLINE):
                    reply, descriptors = await self._send_and_receive(request, descriptor)
            except TimeoutError as error:
                name = type(request).__name__
                raise Unavailable(f"the host process did not answer {name} in time") from error
            except OSError as error:
                raise Unavailable(f"the host process is gone: {error}") from error
        if reply.error:
            raise FailedPrecondition(reply.error)
        return reply, descriptors

    async def _send_and_receive(
        self, request: Request, descriptor: int | None
    ) -> tuple[Reply, list[int]]:
        self._number += 1
        message = msgspec.json.encode(NumberedRequest(self._number, request))
        if len(message) > MAX_MESSAGE:
            raise FailedPrecondition(
                f"a request of {len(message)} bytes to the host process exceeds the limit of"
                f" {MAX_MESSAGE}"
            )
        socket.send_fds(self._socket, [message], [] if descriptor is None else [descriptor])
        while True:
            await wait_until_readable(self._socket.fileno())
            data, descriptors = receive_descriptors(self._socket, MAX_MESSAGE, MAX_DESCRIPTORS)
            if not data:
                raise ConnectionResetError("it closed the control channel")
            reply = msgspec.json.decode(data, type=Reply)
            if reply.number == self._number:
                return reply, descriptors
            for late in descriptors:
                socket.close(late)
