"""Read etcd's memory use, database size, quota and Raft progress from its HTTP endpoints.

etcd serves them on its client socket, not over gRPC. Used by
managers (`manager.store.etcd`) and by `shoal doctor`.
"""

import asyncio
import re
from pathlib import Path

import aiohttp
import msgspec

from shoal.model.errors import Unavailable
from shoal.model.problems.store_usage import StoreUsage

SOCKET_NAME = "localhost:2379"
"""File name of etcd 3.4's socket, in its working directory, for `unix://localhost:2379`."""

_SECONDS = 5.0
_FIELD_OF_METRIC = {
    b"etcd_server_quota_backend_bytes": "quota",
    b"etcd_mvcc_db_total_size_in_bytes": "file",
    b"etcd_mvcc_db_total_size_in_use_in_bytes": "data",
    b"go_memstats_heap_alloc_bytes": "heap",
    b"etcd_disk_wal_write_bytes_total": "log",
}
_LINE = re.compile(rb"\n(%s) (\S+)$" % b"|".join(_FIELD_OF_METRIC), re.MULTILINE)
"""Begins with a line break, which is found five times as fast as `^`."""
_UNCOMPRESSED = {"Accept-Encoding": "identity"}


class _Progress(msgspec.Struct):
    match: int = 0


class _Raft(msgspec.Struct):
    progress: dict[str, _Progress] = {}


class _Vars(msgspec.Struct):
    raft: _Raft = msgspec.field(name="raft.status")


async def read_usage(socket: Path) -> StoreUsage:
    """Fetch etcd's usage; raise `Unavailable` if it does not respond."""
    return parse_usage(await _get(socket, "/metrics", "database size"))


async def read_acknowledged(socket: Path, member: int) -> int:
    """Return the last Raft entry that a member has acknowledged; 0 unless this etcd leads."""
    try:
        found = msgspec.json.decode(await _get(socket, "/debug/vars", "Raft state"), type=_Vars)
    except msgspec.MsgspecError as error:
        raise Unavailable(f"cannot read etcd's Raft state: {error}") from error
    return found.raft.progress.get(f"{member:x}", _Progress()).match


async def _get(socket: Path, path: str, subject: str) -> bytes:
    try:
        async with (
            asyncio.timeout(_SECONDS),
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(socket))) as session,
            session.get(f"http://etcd{path}", headers=_UNCOMPRESSED) as answer,
        ):
            return await answer.read()
    except (TimeoutError, OSError, aiohttp.ClientError) as error:
        raise Unavailable(f"cannot read etcd's {subject}: {error}") from error


def parse_usage(text: bytes) -> StoreUsage:
    """Parse etcd's usage from its metrics; a missing metric is 0."""
    lines = _LINE.findall(b"\n" + text)
    found = {_FIELD_OF_METRIC[name]: int(float(value)) for name, value in lines}
    return StoreUsage(
        quota=found.get("quota", 0),
        file=found.get("file", 0),
        data=found.get("data", 0),
        heap=found.get("heap", 0),
        log=found.get("log", 0),
    )
