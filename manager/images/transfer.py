"""Streams images out of the cluster's nodes as an OCI archive, and back into a node."""

import asyncio
import hashlib
import tarfile
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing, asynccontextmanager
from typing import Annotated

import msgspec

from manager.agents.agent_http import agent_client, node_title
from manager.agents.connector import AgentConnector
from manager.images.hosts import Copy, ImageHosts
from shoal.common.aio.copy_watch import unmeasured
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import monotonic
from shoal.common.engine_http.client import Response
from shoal.common.engine_http.client_request import Request, build_target
from shoal.common.tar.headers import END_OF_ARCHIVE, padding
from shoal.model.api.routes.docker_routes import IMAGE_LOAD
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable
from shoal.model.formats.image_reference import digest_in, parse_reference
from shoal.model.objects import Node

_UNPACK_SECONDS = 7200.0
_DOCUMENT_BYTES = 4 << 20
_SILENCE_SECONDS = 60.0
_OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"


class _Descriptor(msgspec.Struct, frozen=True):
    digest: Annotated[str, msgspec.Meta(pattern=r"^sha256:[0-9a-f]{64}\Z")]


class _Manifest(msgspec.Struct, frozen=True, rename="camel"):
    """An image's manifest; without `config`, an index."""

    media_type: str = _OCI_MANIFEST
    config: _Descriptor | None = None
    layers: tuple[_Descriptor, ...] | None = None


class _LoadMessage(msgspec.Struct, frozen=True):
    error: str = ""


class ImageTransfer:
    """Implements `manager.backup.images.nodes.NodeImages`."""

    def __init__(self, hosts: ImageHosts, agents: AgentConnector) -> None:
        self._hosts = hosts
        self._agents = agents

    async def is_on_a_node(self, name: str) -> bool:
        return bool(await self._copies(name))

    def has_slow_node(self, since: float) -> bool:
        return self._hosts.has_slow_node(since)

    async def is_made_here(self, name: str) -> bool | None:
        if not (copies := await self._copies(name)):
            return None
        managers = {node.id for node in self._hosts.managers()}
        # A worker must not be able to keep an image out of the backups.
        trusted = [copy for copy in copies if copy.node in managers] or copies
        if not all(copy.made_here for copy in trusted):
            return False
        _, manifest = await self._manifest(copies, digest_in(name))
        return manifest.config is not None  # only registries provide an index

    async def archive(self, names: Sequence[str]) -> AsyncGenerator[bytes]:
        yield _file("oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
        entries, sent = [], set[str]()
        for name in names:
            copies = await self._copies(name)
            digest = digest_in(name)
            content, manifest = await self._manifest(copies, digest)
            entries.append(
                {"mediaType": manifest.media_type, "digest": digest, "size": len(content)}
            )
            yield _file(_path_of(digest), content)
            for blob in filter(None, (manifest.config, *(manifest.layers or ()))):
                if blob.digest not in sent:
                    sent.add(blob.digest)
                    async with aclosing(self._blob_file(copies, blob.digest)) as chunks:
                        async for chunk in chunks:
                            yield chunk
        index = {"schemaVersion": 2, "manifests": entries}
        yield _file("index.json", msgspec.json.encode(index))
        yield END_OF_ARCHIVE

    async def load(self, archive: AsyncIterable[bytes]) -> None:
        if not (keepers := self._hosts.keepers()):
            raise Unavailable("no node is ready to take the images")
        node, unpacking = keepers[0], ExitStack()

        async def sent() -> AsyncGenerator[bytes]:
            async for chunk in archive:
                yield chunk
            unpacking.enter_context(unmeasured())  # a node reports no progress of that
            limit.reschedule(monotonic() + _UNPACK_SECONDS)

        try:
            with unpacking:
                async with asyncio.timeout(None) as limit:
                    await self._load_on(node, sent())
        except TimeoutError as error:
            raise Unavailable(f"{node.name} took too long to unpack the images") from error

    async def _load_on(self, node: Node, archive: AsyncIterable[bytes]) -> None:
        request = Request(
            "POST", IMAGE_LOAD.path(), [("Content-Type", "application/x-tar")], archive
        )
        async with agent_client(self._agents, node.id).send(request) as response:
            await response.raise_for_status()
            async for line in response.lines():
                if error := msgspec.json.decode(line, type=_LoadMessage).error:
                    raise FailedPrecondition(f"{node.name} cannot load the images: {error}")

    async def _copies(self, name: str) -> list[Copy]:
        """Return an image's copies, those of managers first."""
        asked = [*self._hosts.managers(), *self._hosts.workers_with(digest_in(name))]
        return await self._hosts.ask(asked, parse_reference(name))

    async def _manifest(self, copies: Sequence[Copy], digest: str) -> tuple[bytes, _Manifest]:
        async with self._download(copies, "manifests", digest) as (size, chunks):
            if size > _DOCUMENT_BYTES:
                raise FailedPrecondition(f"the manifest {digest} is too large: {size} bytes")
            content = b"".join([chunk async for chunk in chunks])
        try:
            return content, msgspec.json.decode(content, type=_Manifest)
        except msgspec.MsgspecError as error:
            raise FailedPrecondition(f"the manifest {digest} is invalid: {error}") from error

    async def _blob_file(self, copies: Sequence[Copy], digest: str) -> AsyncGenerator[bytes]:
        async with self._download(copies, "blobs", digest) as (size, chunks):
            yield _header(_path_of(digest), size)
            async for chunk in chunks:
                yield chunk
        yield padding(size)

    @asynccontextmanager
    async def _download(
        self, copies: Sequence[Copy], kind: str, digest: str
    ) -> AsyncIterator[tuple[int, AsyncIterator[bytes]]]:
        """Yield the size and the verified content, from the first node that offers it."""
        request = Request("GET", build_target(f"/v2/image/{kind}/{digest}"))
        failure: ClusterError = NotFound(f"no node has {digest} any more")
        for copy in copies:
            node = node_title(self._agents, copy.node)
            async with AsyncExitStack() as stack:
                try:
                    async with _in_time(node):
                        sending = agent_client(self._agents, copy.node).send(request)
                        response = await stack.enter_async_context(sending)
                        await response.raise_for_status()
                except ClusterError as error:
                    failure = error
                    continue
                if (size := response.headers.get("content-length", "")).isdecimal():
                    yield int(size), _verified(response, node, digest)
                    return
                failure = Unavailable(f"{node} sent {digest} without its size")
        raise failure


async def _verified(response: Response, node: str, digest: str) -> AsyncIterator[bytes]:
    state = hashlib.sha256()
    while True:
        async with _in_time(node):
            chunk = await anext(response.body, b"")
        if not chunk:
            break
        state.update(chunk)
        yield chunk
    if f"sha256:{state.hexdigest()}" != digest:
        raise FailedPrecondition(f"the copy of {digest} on {node} is damaged")


@asynccontextmanager
async def _in_time(node: str) -> AsyncIterator[None]:
    try:
        async with awake_timeout(_SILENCE_SECONDS):
            yield
    except TimeoutError as error:
        raise Unavailable(
            f"{node} has sent nothing for {_SILENCE_SECONDS:.0f} seconds"
        ) from error


def _path_of(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


def _header(path: str, size: int) -> bytes:
    member = tarfile.TarInfo(path)
    member.size = size
    return member.tobuf()


def _file(path: str, content: bytes) -> bytes:
    return _header(path, len(content)) + content + padding(len(content))
