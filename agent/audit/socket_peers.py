"""Identifies a request's caller from the peer of its connection.

The kernel reports which process connected to `docker.sock`, and its cgroup shows whether it is
in a container. Only managers may name another caller in a header: the local one on the socket,
and others on the manager-only port.
"""

import asyncio
import os
import pwd
import re
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from weakref import WeakKeyDictionary

from shoal.common.aio.dedicated_thread import Lookups
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import CALLER, forwarded_caller
from shoal.common.linux.process_files import process_file
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.routes.git_routes import BUILD_PATHS
from shoal.model.errors import PermissionDenied, Unavailable
from shoal.model.git.reviews import REVIEW_HEADER, parse_review_header

_CREDENTIALS = struct.Struct("iII")
_USER_SECONDS = 3.0
_user_lookups = Lookups[pwd.struct_passwd](4)
_CONTAINER_ID = re.compile(r"[0-9a-f]{64}")
_NO_LOGIN = 0xFFFFFFFF


class SocketPeers:
    """Identifies callers. `container_name` maps a full id to a name, or to "".

    Attributes:
        on_tcp: the TCP clients that `agent.api.listeners.tcp_access` proxies to the socket.
    """

    def __init__(
        self, hostname: str, manager_socket: Path, container_name: Callable[[str], str]
    ) -> None:
        self._hostname = hostname
        self._manager_socket = manager_socket
        self._container_name = container_name
        self._peers: WeakKeyDictionary[asyncio.BaseTransport, Caller] = WeakKeyDictionary()
        self.on_tcp: dict[bytes, Caller] = {}
        self._users = {0: "root"}

    async def identify(self, call: Call) -> Caller:
        """Return the request's caller. A build for a review app has only that app's rights."""
        caller = await self._caller(call)
        header = call.request.headers.get(REVIEW_HEADER)
        if not header or call.path not in BUILD_PATHS:
            return caller
        _, app = parse_review_header(header)
        if caller.apps and app not in caller.apps:
            raise PermissionDenied(f"you may not use app {app}, or it was removed")
        return caller.limited_to(app)

    async def _caller(self, call: Call) -> Caller:
        transport = call.request.transport
        if transport is None:
            raise ConnectionResetError("the client has closed the connection")
        if CALLER not in call.request.headers and (known := self._peers.get(transport)):
            return known
        connection = transport.get_extra_info("socket")
        if connection.family != socket.AF_UNIX:
            return await forwarded_caller(call)
        pid, uid = _peer_of(connection)
        if pid == os.getpid() and (address := transport.get_extra_info("peername")):
            if address not in self.on_tcp:
                raise ConnectionResetError("the client has closed the connection")
            return self.on_tcp[address]
        if CALLER in call.request.headers and self._is_manager(pid):
            return await forwarded_caller(call)
        if (await forwarded_caller(call)).is_limited:
            # Its manager has died; the request must not be treated as root's.
            raise Unavailable("the manager that sent this request is gone; try again")
        if transport not in self._peers:
            kind, name = await self._name(pid, uid)
            self._peers[transport] = Caller(
                kind=kind, name=name, via="socket", origin=self._hostname
            )
        return self._peers[transport]

    def _is_manager(self, pid: int) -> bool:
        """Whether the process is the local manager: the listener on the manager's socket."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
            is_listening = probe.connect_ex(str(self._manager_socket)) == 0
            return is_listening and _peer_of(probe)[0] == pid

    async def _name(self, pid: int, uid: int) -> tuple[CallerKind, str]:
        if not pid:  # the process is outside of this agent's PID namespace
            return CallerKind.USER, await self._user(uid)
        groups = process_file(pid, "cgroup")
        if not groups:  # it may have been in a container, so do not attribute it to the user
            return CallerKind.USER, f"ended process of uid {uid}"
        for found in _CONTAINER_ID.findall(groups):
            if name := self._container_name(found):
                return CallerKind.CONTAINER, name
        user = await self._user(uid)
        login = int(process_file(pid, "loginuid") or uid)
        if login in (uid, _NO_LOGIN):
            return CallerKind.USER, user
        return CallerKind.USER, f"{await self._user(login)} as {user}"

    async def _user(self, uid: int) -> str:
        if uid not in self._users:
            try:
                # The names may come from a directory server.
                async with asyncio.timeout(_USER_SECONDS):
                    user = await _user_lookups.ask(uid, lambda: pwd.getpwuid(uid))
                self._users[uid] = user.pw_name
            except KeyError, TimeoutError:
                return f"uid {uid}"
        return self._users[uid]


def _peer_of(connection: socket.socket) -> tuple[int, int]:
    """Return process id and user id of the other end."""
    packed = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _ = _CREDENTIALS.unpack(packed)
    return pid, uid
