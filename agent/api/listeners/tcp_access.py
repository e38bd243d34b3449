"""The Engine API on TCP, for clients with a certificate: `hosts` in the host's settings.

After the TLS handshake each connection is forwarded byte for byte to `docker.sock`, so
everything that works on the socket works here. A replaced certificate is used from the next
connection on. Started by `agent.wiring`.
"""

import asyncio
import socket
import ssl
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Self, override

import structlog

from agent.loops import Loop, RunLoop
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.tcp_servers import require_sockets
from shoal.common.clock import Clock
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.unix_client import connect_with_retries
from shoal.common.host.config import HostConfig
from shoal.common.host.tcp_hosts import TcpHost, parse_host
from shoal.common.host.tls_files import read_tls_files
from shoal.common.linux.keep_alive import enable_keep_alive
from shoal.common.pki.tls_stream import TlsStream
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.errors import InvalidArgument, Unavailable

_log = structlog.get_logger(__name__)

_BACKLOG = 1024
_HANDSHAKE_SECONDS = 10.0


class Certificates:
    """The TLS context of the configured certificate files, reloaded when one changes."""

    def __init__(self, config: HostConfig, clock: Clock) -> None:
        self._config = config
        self._clock = clock
        self._context: ssl.SSLContext | None = None
        self._file_versions: object = None

    def context(self) -> ssl.SSLContext:
        """Return a context for the current files, or the last valid one.

        Raises:
            InvalidArgument: no valid files were found yet; the error names the file.
        """
        versions = [_file_version(Path(path)) for path in self._config.tls_files.values()]
        if self._context is not None and versions == self._file_versions:
            return self._context
        try:
            files = read_tls_files(self._config)
            context = files.context()
        except InvalidArgument as error:
            if self._context is None:
                raise
            if versions != self._file_versions:
                _log.warning(
                    "new certificates are invalid, the old ones stay in use", reason=str(error)
                )
            self._file_versions = versions
            return self._context
        for sentence in files.describe_expired(self._clock.now()):
            _log.warning("TLS connections will fail", reason=sentence)
        self._context, self._file_versions = context, versions
        return context


class TcpAccess(TaskOwner):
    """Listens on all configured `hosts` while it is open.

    It maintains `callers`: the client behind each of its connections to `docker.sock`, keyed by
    that connection's local address.
    """

    def __init__(
        self,
        config: HostConfig,
        path: Path,
        callers: dict[bytes, Caller],
        clock: Clock,
        run_loop: RunLoop,
    ) -> None:
        super().__init__()
        self._hosts = [parse_host(url) for url in config.hosts]
        self._certificates = Certificates(config, clock)
        self._path = path
        self._callers = callers
        self._run_loop = run_loop

    @override
    async def __aenter__(self) -> Self:
        await super().__aenter__()
        for host in self._hosts:
            listen, address = partial(self._listen, host), f"{host.address}:{host.port}"
            loop = Loop("API on TCP", listen, of=address, fails_upgrade=False)
            self._start_task(self._run_loop(loop), f"API on {address}")
        return self

    async def _listen(self, host: TcpHost) -> None:
        """Listen on one address; it fails until the address and the certificate files exist."""
        self._certificates.context()
        server = await asyncio.start_server(
            self._accept, host.address, host.port, backlog=_BACKLOG
        )
        require_sockets(server.sockets, host.address, host.port)
        _log.info("API listens on TCP", address=host.address, port=host.port)
        # `serve_forever` would end only when each client has read its output.
        with closing(server):
            await asyncio.Event().wait()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._start_task(self._serve(reader, writer), "client on TCP")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it ends."""
        client = TlsStream(self._certificates.context(), reader, writer)
        try:
            enable_keep_alive(writer.get_extra_info("socket"))
            async with asyncio.timeout(_HANDSHAKE_SECONDS):
                await client.handshake()
            await self._forward(client, writer.get_extra_info("peername")[0])
        except (OSError, TimeoutError, Unavailable) as error:  # ssl.SSLError is an OSError
            peer = writer.get_extra_info("peername")
            _log.info("TCP client refused", peer=peer, reason=str(error))
        except Exception:  # noqa: BLE001 - an error in one connection must not stop the agent
            _log.exception("TCP connection failed")
        finally:
            await client.end()

    async def _forward(self, client: TlsStream, origin: str) -> None:
        """Forward data in both directions between the client and `docker.sock`."""
        reader, writer = await connect_with_retries(self._connect)
        address = writer.get_extra_info("sockname")
        self._callers[address] = Caller(
            kind=CallerKind.PERSON, name=client.peer_name, via="tcp", origin=origin
        )
        try:
            await reverse_proxy.copy_both_ways(
                client, reverse_proxy.PlainUpstream(reader, writer), upgraded=True
            )
        finally:
            del self._callers[address]
            writer.close()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as near:
            near.bind("")  # autobind: the kernel picks a unique address
            near.connect(str(self._path))
            return await asyncio.open_unix_connection(sock=near.dup())


def _file_version(file: Path) -> object:
    """Return a value that changes when the file, or the target of the link, is replaced."""
    try:
        found = file.stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size
