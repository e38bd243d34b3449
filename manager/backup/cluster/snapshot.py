"""A backup's content: all persistent keys of the store at one revision, and the data key.

Keys are copied unchanged, so a backup includes kinds that this version does not know. The
format is gzipped JSON lines: a `Header`, then a `Record` for each key.
"""

import asyncio
import zlib
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from itertools import islice

import msgspec
from msgspec.structs import replace

from manager.state.mesh.topology import topology_of
from manager.store import keys
from manager.store.commit import MAX_BYTES, MAX_OPS
from manager.store.kv import KV, MAX_REQUEST_BYTES, Compacted, KeyValue, Prefix, Put, pages
from manager.store.memory import Entry, Memory
from shoal import __version__
from shoal.common.line_buffer import LineBuffer
from shoal.model.cluster_backups import Contents, backup_exceeds_quota
from shoal.model.errors import Internal, InvalidArgument, Unavailable
from shoal.model.mesh import MeshMember, MeshSettings, MeshTopology
from shoal.model.objects import Cluster, Node

FORMAT = 1
_GZIP = 31
_LINE_BYTES = 2 * MAX_REQUEST_BYTES
_KEYS_AT_ONCE = 10
_PIECE_BYTES = 1 << 20
_READINGS = 3
_NOT_A_BACKUP = "this is not a backup of a cluster"


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """The first line of a snapshot."""

    format: int
    release: str
    taken_at: datetime
    data_key: bytes


class _HeaderWithMesh(Header, frozen=True, kw_only=True, omit_defaults=True):
    """What is written. `shoal restore` reads `mesh`: a new machine has to enter it first."""

    mesh: MeshTopology | None = None


class Record(msgspec.Struct, frozen=True, gc=False):
    """A key and its value."""

    key: str
    value: bytes


class Snapshot(msgspec.Struct, frozen=True):
    """A parsed backup; `memory` has the objects of its records."""

    header: Header
    records: Sequence[Record]
    memory: Memory
    cluster: Cluster

    def contents(self) -> Contents:
        memory = self.memory
        kinds = (memory.nodes, memory.services, memory.networks, memory.secrets, memory.configs)
        return Contents(
            cluster_id=self.cluster.id,
            taken_at=self.header.taken_at,
            release=self.header.release,
            keys=len(self.records),
            objects={listed.__name__: len(list(listed())) for listed in kinds},
        )


async def take_snapshot(kv: KV, data_key: bytes, now: datetime) -> AsyncIterator[bytes]:
    """Yield a snapshot of the store."""
    # Read everything first: the store's history does not last long enough for slow streaming.
    lines = deque[Header | Record](await stored_records(kv))
    mesh = await _mesh_summary([line for line in lines if isinstance(line, Record)])
    lines.appendleft(
        _HeaderWithMesh(
            format=FORMAT, release=__version__, taken_at=now, data_key=data_key, mesh=mesh
        )
    )
    compressor = zlib.compressobj(zlib.Z_BEST_SPEED, wbits=_GZIP)
    while lines:
        piece = bytearray()
        while lines and len(piece) < _PIECE_BYTES:
            piece += msgspec.json.encode(lines.popleft()) + b"\n"
        yield await asyncio.to_thread(compressor.compress, piece)
    yield compressor.flush()


async def _mesh_summary(records: Sequence[Record]) -> MeshTopology | None:
    """Return the mesh without its endpoints and paths, which could exceed a line."""
    tables = (MeshSettings.table, MeshMember.table, keys.TABLES[Node])
    prefixes = tuple(f"{keys.ROOT}{table}/" for table in tables)
    memory = await memory_of(record for record in records if record.key.startswith(prefixes))
    if (topology := topology_of(memory)) is None:
        return None
    peers = (replace(peer, given_endpoints=(), own_addresses=()) for peer in topology.peers)
    return replace(topology, peers=tuple(peers))


async def stored_records(kv: KV) -> list[Record]:
    for _ in range(_READINGS):
        with suppress(Compacted):
            return [
                record async for page in pages(kv, Prefix(b"")) for record in _lasting(page.kvs)
            ]
    raise Unavailable("the store is compacted faster than this manager reads it: try again")


def _lasting(stored: Iterable[KeyValue]) -> Iterator[Record]:
    """Skip leased keys, such as sessions and the leader: they belong to processes."""
    return (Record(entry.key.decode(), entry.value) for entry in stored if not entry.lease)


async def read_snapshot(chunks: AsyncIterable[bytes], quota: int) -> Snapshot:
    """Parse a snapshot that has to fit into a store of `quota` bytes."""
    lines = _lines(chunks)
    records, size = [], 0
    try:
        header = msgspec.json.decode(await anext(lines, b""), type=Header)
        needs_release = f"install Shoal {header.release}, which created the backup"
        if header.format != FORMAT:
            raise InvalidArgument(f"the backup has format {header.format}: {needs_release}")
        async for line in lines:
            records.append(record := msgspec.json.decode(line, type=Record))
            size += len(record.key) + len(record.value)
            if size > quota:
                raise backup_exceeds_quota(quota)
    except (msgspec.MsgspecError, zlib.error, UnicodeError) as error:
        raise InvalidArgument(f"{_NOT_A_BACKUP}: {error}") from error
    try:
        memory = await memory_of(records)
    except Internal as error:
        raise InvalidArgument(f"{error}: {needs_release}") from error
    if (cluster := memory.cluster()) is None:
        raise InvalidArgument(f"{_NOT_A_BACKUP}: it lacks the key {keys.CLUSTER}")
    return Snapshot(header, records, memory, cluster)


async def _lines(chunks: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    decompressor = zlib.decompressobj(_GZIP)
    buffer = LineBuffer()
    async for chunk in chunks:
        while chunk and not decompressor.eof:
            lines = buffer.feed(decompressor.decompress(chunk, 1 << 20))
            chunk = decompressor.unconsumed_tail
            if buffer.unfinished_bytes > _LINE_BYTES:
                raise InvalidArgument(f"{_NOT_A_BACKUP}: a line is too long")
            for line in lines:
                yield line
            await asyncio.sleep(0)  # let other requests run
    if buffer.unfinished_bytes or not decompressor.eof:
        raise InvalidArgument(f"{_NOT_A_BACKUP}, or it is incomplete")


async def memory_of(records: Iterable[Record]) -> Memory:
    """Load records into memory. They are sorted by key, so specs precede tasks."""
    memory = Memory()
    entries = (
        Entry(record.key, record.value, 1)
        for record in records
        if record.key.startswith(keys.ROOT)
    )
    while batch := list(islice(entries, _KEYS_AT_ONCE)):
        memory.apply(batch, 1)
        await asyncio.sleep(0)  # let other requests run
    return memory


async def write_records(kv: KV, records: Iterable[Record]) -> None:
    """Write records into a store that is not in use yet."""
    batch: list[Put] = []
    size = 0
    for record in records:
        length = len(record.key) + len(record.value)
        if len(batch) == MAX_OPS or size + length > MAX_BYTES:
            await kv.txn((), tuple(batch))
            batch, size = [], 0
        batch.append(Put(record.key.encode(), record.value))
        size += length
    await kv.txn((), tuple(batch))
