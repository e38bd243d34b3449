"""Reads and writes image and build cache blobs in a content store on the client."""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc

from agent.images.single_image_archive import PackedImage
from proto.buildkit import content_pb2, content_pb2_grpc
from shoal.common.cluster.rpc import from_status
from shoal.model.errors import InvalidArgument, ResourceExhausted

_CHUNK = 1 << 20
_MAX_DOCUMENT = 8 << 20


class ClientBlobs:
    """The blobs of one client directory, identified by `store`."""

    def __init__(self, channel: grpc.aio.Channel, store: str) -> None:
        if not (store.isascii() and store.isprintable()):  # it is sent as a gRPC header
            raise InvalidArgument(
                f"the directory {store.partition(':')[2]} cannot be named in BuildKit's"
                " protocol: use a path of ASCII characters"
            )
        self._content: Any = content_pb2_grpc.ContentStub(channel)
        self._metadata = (("buildkit-attachable-store-id", store),)

    async def read(self, digest: str) -> AsyncIterator[bytes]:
        """Yield a blob's content; ClusterError if the client lacks it or it is damaged."""
        request, found = content_pb2.ReadContentRequest(digest=digest), hashlib.sha256()
        try:
            async for part in self._content.Read(request, metadata=self._metadata):
                found.update(part.data)
                yield part.data
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        if digest != f"sha256:{found.hexdigest()}":
            raise InvalidArgument(f"the client's blob {digest} is damaged")

    async def read_document(self, digest: str) -> bytes:
        """Return the content of a small blob."""
        content = b""
        async for part in self.read(digest):
            content += part
            if len(content) > _MAX_DOCUMENT:
                raise ResourceExhausted(f"{digest} is larger than {_MAX_DOCUMENT} bytes")
        return content

    async def write_image(self, image: PackedImage, directory: Path) -> None:
        """Send an image's blobs from a directory on this host."""
        manifest = image.manifest
        for blob in (*manifest.layers, manifest.config, image.described):
            await self.write(blob.digest, directory / blob.digest[7:])

    async def write(self, digest: str, file: Path) -> None:
        """Write a blob unless the client has it; ClusterError if the client cannot write it."""
        request = content_pb2.WriteContentRequest
        size = (await asyncio.to_thread(file.stat)).st_size
        call = self._content.Write(metadata=self._metadata)
        try:
            await call.write(
                request(action=content_pb2.STAT, ref=digest, total=size, expected=digest)
            )
            # The client may have part of it from an interrupted build.
            offset = (await self._answer(call)).offset
            with file.open("rb") as content:
                content.seek(offset)
                while data := content.read(_CHUNK):
                    await call.write(
                        request(action=content_pb2.WRITE, ref=digest, offset=offset, data=data)
                    )
                    offset = (await self._answer(call)).offset
            await call.write(
                request(
                    action=content_pb2.COMMIT,
                    ref=digest,
                    total=size,
                    expected=digest,
                    offset=offset,
                )
            )
            await self._answer(call)
            await call.done_writing()
        except grpc.aio.AioRpcError as error:
            if error.code() != grpc.StatusCode.ALREADY_EXISTS:
                raise from_status(error) from error

    async def _answer(self, call: Any) -> Any:
        answer = await call.read()
        if answer is grpc.aio.EOF:
            raise InvalidArgument("the client has ended the transfer of the build cache")
        return answer
