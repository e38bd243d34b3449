"""A build's session with its client: file transfers, secrets and registry credentials."""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus, urlsplit

import grpc

from agent.build.buildkit import file_send
from agent.build.buildkit.client_blobs import ClientBlobs
from agent.build.buildkit.file_sync import FileTransfer
from proto.buildkit import (
    filesync_pb2,
    filesync_pb2_grpc,
    secrets_pb2,
    secrets_pb2_grpc,
    ssh_pb2,
    ssh_pb2_grpc,
)
from shoal.common.cluster.rpc import from_status
from shoal.model.dockerfile.build_protocol import DIFF_COPY_BATCHES, LIST_ROWS
from shoal.model.errors import ClusterError, InvalidArgument, NotFound
from shoal.model.formats.image_reference import DEFAULT_DOMAIN
from shoal.model.formats.registry_auth import RegistryAuth

_DIFF_COPY = "/moby.filesync.v1.FileSync/DiffCopy"
_UPLOAD = "/moby.upload.v1.Upload/Pull"
_CHECK_AGENT = "/moby.sshforward.v1.SSH/CheckAgent"
_AGENT_ID = "buildkit.ssh.id"
_CHUNK = 1 << 15
_MAX_ENDING = 16
_SECRETS = "/moby.buildkit.secrets.v1.Secrets/GetSecret"
_DOCKER_HUB = "registry-1.docker.io"
"""The name under which clients look up the credentials for `docker.io`."""

_GET_CREDENTIALS = "/moby.filesync.v1.Auth/Credentials"


class ClientSession:
    """Calls the gRPC services that a build client offers: files, secrets, SSH and logins.

    Attributes:
        channel: None for a client of `POST /build` that has opened no session.
        methods: the gRPC methods that the client offers.
        shared_key: the same in all sessions with the same build context; may be empty.
    """

    def __init__(
        self, channel: grpc.aio.Channel | None, methods: frozenset[str], shared_key: str
    ) -> None:
        self.channel = channel
        self.methods = methods
        self.shared_key = shared_key
        # Finished transfers whose client may not know that yet. gRPC cancels a dropped call.
        self._ending: deque[Any] = deque(maxlen=_MAX_ENDING)

    @property
    def has_batches(self) -> bool:
        """Whether the client offers `DiffCopyBatches`, as `shoal deploy` does."""
        return DIFF_COPY_BATCHES in self.methods

    @property
    def _channel(self) -> Any:
        if self.channel is None:
            raise InvalidArgument(
                "the build needs the client's files, but names no session: open one with"
                " POST /session, and pass its id as `session`"
            )
        return self.channel

    @property
    def _ssh(self) -> Any:
        return ssh_pb2_grpc.SSHStub(self._channel)

    @contextlib.asynccontextmanager
    async def directory(
        self, name: str, *, only: Sequence[str] = (), exclude: Sequence[str] = ()
    ) -> AsyncIterator[FileTransfer]:
        """Start the transfer of one of the client's directories.

        Args:
            name: `context`, `dockerfile`, or that of a named context.
            only: paths and patterns; empty: everything.
            exclude: patterns of files to skip, as in a `.dockerignore`.
        """
        metadata = [
            *_header("dir-name", (name,)),
            *_header("followpaths", only),
            *_header("exclude-patterns", exclude),
        ]
        has_batches = self.has_batches
        if has_batches:
            metadata.append((LIST_ROWS, "1"))
        method = DIFF_COPY_BATCHES if has_batches else _DIFF_COPY
        call = self._channel.stream_stream(method)(metadata=metadata)
        try:
            transfer = FileTransfer(call, has_batches=has_batches)
            yield transfer
            await transfer.finish()
            if has_batches:  # waiting for its end would take a round trip
                self._ending.append(call)
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        finally:
            if call not in self._ending:
                call.cancel()

    async def upload(self, url: str) -> AsyncIterator[bytes]:
        """Yield the archive of `docker build -`, which the client identifies by URL."""
        parts = urlsplit(url)
        pull: Any = self._channel.stream_stream(
            _UPLOAD, response_deserializer=filesync_pb2.BytesMessage.FromString
        )
        call = pull(
            metadata=[*_header("urlpath", (parts.path,)), *_header("urlhost", (parts.netloc,))]
        )
        try:
            async for message in call:
                yield message.data
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        finally:
            call.cancel()

    async def write_file(
        self, output: int, chunks: AsyncIterable[bytes], facts: Mapping[str, str]
    ) -> None:
        """Stream a file to a client output; `facts` is metadata that may set its name."""
        metadata = [
            header
            for name, value in facts.items()
            for header in _header(f"exporter-md-{name}", (value,))
        ]
        await file_send.send_file(self._channel, output, chunks, metadata)

    async def write_directory(self, output: int, archive: Path) -> None:
        """Write the files of a tar archive into the client's directory for an output."""
        await file_send.send_directory(self._channel, output, archive)

    def blobs(self, store: str) -> ClientBlobs:
        """Return the blobs of one of the client's directories."""
        return ClientBlobs(self._channel, store)

    async def secret(self, name: str) -> bytes:
        """Return the value of a `--secret`; raise NotFound if the client does not have it."""
        if _SECRETS not in self.methods:
            raise NotFound(f"secret {name}: not found")
        secrets: Any = secrets_pb2_grpc.SecretsStub(self._channel)
        try:
            answer = await secrets.GetSecret(secrets_pb2.GetSecretRequest(ID=name))
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        return bytes(answer.data)

    async def check_ssh_agent(self, name: str) -> None:
        """Raise NotFound unless the client forwards an SSH agent of that name."""
        if _CHECK_AGENT not in self.methods or not name.isascii():
            raise NotFound(f"SSH agent {name}: not found")
        try:
            await self._ssh.CheckAgent(ssh_pb2.CheckAgentRequest(ID=name))
        except grpc.aio.AioRpcError as error:
            raise NotFound(f"SSH agent {name}: {error.details()}") from error

    async def forward_ssh_agent(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a stream to the client's SSH agent until either side closes."""
        call = self._ssh.ForwardAgent(metadata=[(_AGENT_ID, name)])
        failure: ClusterError | None = None
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(_send(reader, call), name=f"to SSH agent {name}")
            try:
                while (message := await call.read()) is not grpc.aio.EOF:
                    writer.write(message.data)
                    await writer.drain()
            except grpc.aio.AioRpcError as error:
                failure = from_status(error)
            except ConnectionError:  # the command has ended
                call.cancel()
            finally:
                sending.cancel()
        if failure is not None:
            raise failure

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return the client's login for a registry, or None."""
        if _GET_CREDENTIALS not in self.methods:
            return None
        host = _DOCKER_HUB if registry == DEFAULT_DOMAIN else registry
        request = filesync_pb2.CredentialsRequest(Host=host)
        auth: Any = filesync_pb2_grpc.AuthStub(self._channel)
        try:
            answer = await auth.Credentials(request)
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        if not answer.Secret:
            return None
        if not answer.Username:  # the secret is then an identity token
            return RegistryAuth(identity_token=answer.Secret)
        return RegistryAuth(username=answer.Username, password=answer.Secret)


async def _send(reader: asyncio.StreamReader, call: Any) -> None:
    """Forward a command's writes to the SSH agent; the caller reports errors."""
    with contextlib.suppress(ConnectionError, grpc.aio.AioRpcError, asyncio.InvalidStateError):
        while data := await reader.read(_CHUNK):
            await call.write(ssh_pb2.BytesMessage(data=data))
        await call.done_writing()


def _header(name: str, values: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield a header's values, all URL-encoded if any is not printable ASCII."""
    is_plain = all(value.isascii() and value.isprintable() for value in values)
    if not is_plain:
        yield f"{name}-encoded", "1"
    for value in values:
        yield name, value if is_plain else quote_plus(value)
