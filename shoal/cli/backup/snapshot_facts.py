"""Reads from a decrypted cluster backup what must be known before a host gets it."""

import gzip
import io
import zlib

import msgspec

from shoal.model.errors import InvalidArgument

_CLUSTER, _NETWORKS = "shoal/cluster", "shoal/network/"


class SnapshotFacts(msgspec.Struct, frozen=True):
    """The cluster's ID, and the subnets of its networks."""

    cluster_id: str
    subnets: tuple[str, ...]


class _Record(msgspec.Struct):
    """A line of a snapshot; the first has neither field."""

    key: str = ""
    value: bytes = b""


class _Pool(msgspec.Struct):
    subnet: str


class _Object(msgspec.Struct):
    """The needed part of the cluster's record, or of a network's."""

    id: str
    pools: tuple[_Pool, ...] = ()


def facts_of(snapshot: bytes, file: str) -> SnapshotFacts:
    cluster, subnets = "", list[str]()
    try:
        with gzip.open(io.BytesIO(snapshot)) as lines:
            for record in (msgspec.json.decode(line, type=_Record) for line in lines):
                if record.key == _CLUSTER:
                    cluster = msgspec.json.decode(record.value, type=_Object).id
                elif record.key.startswith(_NETWORKS):
                    network = msgspec.json.decode(record.value, type=_Object)
                    subnets += (pool.subnet for pool in network.pools)
    except (OSError, EOFError, zlib.error, msgspec.MsgspecError, UnicodeError) as error:
        raise InvalidArgument(f"{file} is not a backup of a cluster: {error}") from error
    if not cluster:
        raise InvalidArgument(f"{file} is not a backup of a cluster: it lacks {_CLUSTER}")
    return SnapshotFacts(cluster, tuple(subnets))
