"""`shoal forward`: makes a TCP port of a task available on this machine's loopback."""

import argparse
import asyncio
import re
import socket
from contextlib import AsyncExitStack, suppress
from functools import partial

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.targets import Replica, is_serving, qualified_service, target_name
from shoal.cli.apps.tasks.live_replicas import best_replica, service_replicas
from shoal.cli.apps.tasks.local_port import loopback_listeners
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.relay import RemoteConnection
from shoal.cli.subcommands import set_action
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.engine_http.port_tunnel import PortTunnel, reset_on_close
from shoal.common.error_text import printable
from shoal.model.api.routes.docker_routes import CONTAINER_FORWARD
from shoal.model.errors import (
    ClusterError,
    Conflict,
    FailedPrecondition,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
    Unimplemented,
)

_WAIT_SECONDS, _CHECK_SECONDS = 60, 3


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("target", type=target_name, metavar="[APP/]SERVICE[.REPLICA]")
    add(
        "ports",
        type=_ports,
        metavar="[LOCAL:]PORT",
        help="the task's TCP port, after the local port if that differs; 0 picks a free one",
    )
    add_app_argument(parser)
    set_action(parser, _forward)


def _ports(text: str) -> tuple[int, int]:
    if found := re.fullmatch(r"(?:([0-9]{0,5}):)?([0-9]{1,5})(?:/tcp)?", text):
        port = int(found[2])
        local = port if found[1] is None else int(found[1] or 0)
        if port and max(local, port) < 1 << 16:
            return local, port
    raise argparse.ArgumentTypeError(
        f"{text!r} is not like 5432 or 15432:5432. Only TCP is forwarded, from loopback"
    )


async def _forward(client: Client, arguments: argparse.Namespace) -> int:
    name = await qualified_service(client, arguments, arguments.target)
    local, port = arguments.ports
    with loopback_listeners(local, port) as listeners:
        async with _Forwarder(client, name, port) as forwarder:
            replica, _ = await forwarder.connect()
            address = f"127.0.0.1:{listeners[0].getsockname()[1]}"
            print(printable(f"Forwarding {address} to port {port} of {replica}"), flush=True)
            say("Press Ctrl-C to stop.")
            await run_all(map(forwarder.accept, listeners))
    return 0


class _Forwarder(TaskOwner):
    """Sends each new connection to a running task, and stays with that task while it runs."""

    def __init__(self, client: Client, name: str, port: int) -> None:
        super().__init__()
        self._client, self._name, self._port = client, name, port
        self._tunnels: dict[str, PortTunnel] = {}
        self._replica: Replica | None = None
        self._choosing = asyncio.Lock()
        self._checked_at = 0.0

    async def connect(self) -> tuple[Replica, PortTunnel]:
        replica = best_replica(await service_replicas(self._client, self._name))
        if not replica.is_wanted:
            raise FailedPrecondition(f"{replica} is stopping")
        tunnel = self._tunnels.get(replica.task_id) or await self._open(replica)
        if self._replica and self._replica.task_id != replica.task_id:
            say(f"Now forwarding to another task: {replica}")
        self._replica = replica
        return replica, tunnel

    async def _open(self, replica: Replica) -> PortTunnel:
        path, stack = CONTAINER_FORWARD.path(id=replica.container_id), AsyncExitStack()
        reader, writer = await stack.enter_async_context(
            self._client.hijack(path, query={"port": str(self._port)})
        )
        stack.callback(writer.transport.abort)
        stack.callback(self._tunnels.pop, replica.task_id)
        remote = RemoteConnection.of(reader, writer)
        tunnel = self._tunnels[replica.task_id] = PortTunnel(remote.read, remote.write)

        async def run() -> None:
            async with stack:
                await tunnel.run()
            if self._replica and self._replica.task_id == replica.task_id:
                say(f"The tunnel to {replica} has closed. The next connection opens one.")

        self._start_task(run(), "tunnel")
        return tunnel

    async def accept(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            except ConnectionError:  # its client has given up
                continue
            except OSError as error:
                raise ResourceExhausted(f"cannot accept a connection: {error}") from error
            self._start_task(self._serve(connection), "forwarded connection")

    async def _serve(self, connection: socket.socket) -> None:
        accepted_at = monotonic()
        with connection:
            try:
                async with asyncio.timeout(_WAIT_SECONDS), self._choosing:
                    replica, tunnel = await self._current(accepted_at) or await self._next()
            except PermissionDenied, Unauthenticated, Unimplemented:
                raise
            except (ClusterError, TimeoutError) as error:
                reason = str(error) or f"no task was reached in {_WAIT_SECONDS} s"
                say(f"A connection to {self._name} has failed: {reason}")
                reset_on_close(connection)
                return
            if refusal := await tunnel.carry(connection):
                say(f"A connection to {replica} has failed: {refusal}")

    async def _current(self, accepted_at: float) -> tuple[Replica, PortTunnel] | None:
        """Return the task in use, unless it is being replaced. One check serves a burst."""
        if not (replica := self._replica) or not (tunnel := self._tunnels.get(replica.task_id)):
            return None
        if self._checked_at < accepted_at:
            with suppress(Unavailable, TimeoutError):  # a tunnel needs no leader
                async with asyncio.timeout(_CHECK_SECONDS):
                    if not await is_serving(self._client, replica):
                        return None
            self._checked_at = monotonic()
        return (replica, tunnel) if tunnel.is_open else None

    async def _next(self) -> tuple[Replica, PortTunnel]:
        async def attempt() -> tuple[Replica, PortTunnel]:
            try:
                replica, tunnel = await self.connect()
            except (NotFound, Conflict, FailedPrecondition) as error:
                raise Unavailable(str(error)) from error
            if replica.state != "running" and monotonic() < began + _WAIT_SECONDS / 2:
                raise Unavailable(f"{replica} is not healthy yet")
            return replica, tunnel

        began = monotonic()
        pace = partial(Pace, longest=1)
        return await Follower(pace=pace, announce=lambda why: say(f"Waiting: {why}")).repeat(
            attempt
        )
