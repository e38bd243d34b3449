"""`cache_from` and `cache_to`. A cache of `type=local` is an OCI layout on this machine."""

import asyncio
import hashlib
import re
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any, override
from urllib.parse import quote

import grpc
import msgspec

from proto.buildkit import content_pb2, content_pb2_grpc, control_pb2
from shoal.cli.build.file_service import read_chunks
from shoal.cli.build.settings import BuildSettings, parse_cache
from shoal.cli.compose.checkout import is_confined
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.errors import InvalidArgument

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_TAG = "org.opencontainers.image.ref.name"


class _Descriptor(msgspec.Struct, rename="camel"):
    media_type: str
    digest: str
    size: int
    annotations: dict[str, str] = {}


class _Index(msgspec.Struct, rename="camel"):
    schema_version: int = 2
    manifests: list[_Descriptor] = []


class Caches(content_pb2_grpc.ContentServicer):
    """The caches of one build; serves the blobs of local ones. Creating it reads files.

    Attributes:
        options: the cache options for BuildKit's solve request.
        warnings: about skipped caches. The Compose specification lets a build continue without
            them.
    """

    def __init__(self, settings: BuildSettings, directory: Path) -> None:
        self.warnings: list[str] = []
        self._directory = directory
        self._readable: dict[str, Path] = {}
        self._writable: dict[str, Path] = {}
        self._tags: list[tuple[Path, str]] = []
        kinds = ("registry",) if is_confined() else ("registry", "local")  # a job keeps no file
        sources = self._supported("cache_from", settings.cache_from, kinds)
        targets = self._supported("cache_to", settings.cache_to, (*kinds, "inline"))
        self.options = control_pb2.CacheOptions(
            Imports=[_entry(found) for source in sources if (found := self._source(source))],
            Exports=[_entry(self._target(target)) for target in targets],
        )

    def finish(self, facts: Mapping[str, str]) -> None:
        """Tag the exported manifest in the index of each local cache."""
        for directory, tag in self._tags:
            written = msgspec.json.decode(facts["cache.manifest"], type=_Descriptor)
            written.annotations[_TAG] = tag
            others = [m for m in _manifests(directory) if m.annotations.get(_TAG) != tag]
            (directory / "oci-layout").write_text('{"imageLayoutVersion":"1.0.0"}')
            new = directory / "index.json.new"
            new.write_bytes(msgspec.json.encode(_Index(manifests=[*others, written])))
            new.replace(directory / "index.json")

    @override
    async def Read(self, request: Any, context: Any) -> AsyncIterator[Any]:
        path, offset = await _blob(self._readable, request.digest, context), request.offset
        try:
            async for data in read_chunks(path, offset):
                yield content_pb2.ReadContentResponse(offset=offset, data=data)
                offset += len(data)
        except OSError as error:
            await context.abort(
                grpc.StatusCode.NOT_FOUND, f"cannot read {path}: {error.strerror}"
            )

    @override
    async def Write(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        request = await context.read()
        if request is grpc.aio.EOF:
            return
        path = await _blob(self._writable, request.expected, context)
        if await asyncio.to_thread(path.exists):
            await context.abort(grpc.StatusCode.ALREADY_EXISTS, request.expected)
        try:
            with tempfile.TemporaryDirectory(dir=path.parents[2]) as work:
                await _receive(request, context, Path(work, "blob"), path)
        except OSError as error:
            await context.abort(
                grpc.StatusCode.ABORTED, f"cannot write {path}: {error.strerror}"
            )

    def _supported(
        self, key: str, entries: Sequence[str], kinds: Sequence[str]
    ) -> list[dict[str, str]]:
        caches = [parse_cache(entry) for entry in entries]
        self.warnings += [
            f"build.{key}: type={each['type']} is ignored: use {' or '.join(kinds)}"
            for each in caches
            if each["type"] not in kinds
        ]
        return [cache for cache in caches if cache["type"] in kinds]

    def _source(self, cache: dict[str, str]) -> dict[str, str] | None:
        if cache["type"] != "local":
            return cache
        name, directory = self._place(cache, "src")
        digests = {
            manifest.annotations.get(_TAG): manifest.digest
            for manifest in _manifests(directory)
        }
        digest = cache.get("digest") or digests.get(cache.get("tag", "latest"))
        if digest is None:
            self.warnings.append(f"build.cache_from: {directory} has no cache yet")
            return None
        self._readable[name] = directory
        return cache | {"src": name, "digest": digest}

    def _target(self, cache: dict[str, str]) -> dict[str, str]:
        if cache["type"] != "local":
            return cache
        if self._writable:  # the builder's response describes only one
            raise InvalidArgument("build.cache_to can have only one cache of type=local")
        name, directory = self._place(cache, "dest")
        (directory / "blobs" / "sha256").mkdir(parents=True, exist_ok=True)
        self._writable[name] = directory
        self._tags.append((directory, cache.get("tag", "latest")))
        return cache | {"dest": name}

    def _place(self, cache: Mapping[str, str], key: str) -> tuple[str, Path]:
        """Return a header-safe name for the cache directory, and its path."""
        if not cache.get(key):
            raise InvalidArgument(f"a cache of type=local needs {key}=DIRECTORY")
        return quote(cache[key]), self._directory / cache[key]


def _entry(cache: Mapping[str, str]) -> Any:
    attributes = {key: value for key, value in cache.items() if key != "type"}
    return control_pb2.CacheOptionsEntry(Type=cache["type"], Attrs=attributes)


def _manifests(directory: Path) -> list[_Descriptor]:
    path = directory / "index.json"
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Index).manifests
    except FileNotFoundError:
        return []
    except msgspec.MsgspecError as error:
        raise InvalidArgument(f"{path} is not a valid cache index: {error}") from error


async def _blob(stores: Mapping[str, Path], digest: str, context: Any) -> Path:
    store = dict(context.invocation_metadata()).get("buildkit-attachable-store-id", "")
    name = store.removeprefix("local:")
    if name not in stores or not _DIGEST.fullmatch(digest):
        await context.abort(grpc.StatusCode.NOT_FOUND, f"no access to {digest} in {store}")
    return stores[name].joinpath("blobs", *digest.split(":"))


async def _receive(request: Any, context: Any, partial: Path, path: Path) -> None:
    """Receive a blob, acknowledging each message. It is renamed into place when complete."""
    digest, size = hashlib.sha256(), 0
    while request is not grpc.aio.EOF:
        await uninterrupted(asyncio.to_thread(_append, partial, request.data))
        digest.update(request.data)
        size += len(request.data)
        if request.action == content_pb2.COMMIT:
            if digest.hexdigest() != path.name:
                await context.abort(
                    grpc.StatusCode.DATA_LOSS, f"{path.name} was corrupted in transfer"
                )
            await asyncio.to_thread(partial.replace, path)
        await context.write(
            content_pb2.WriteContentResponse(action=request.action, offset=size)
        )
        request = await context.read()


def _append(path: Path, data: bytes) -> None:
    with path.open("ab") as file:
        file.write(data)
