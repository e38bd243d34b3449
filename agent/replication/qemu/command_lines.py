"""The arguments of `qemu-storage-daemon` as server, link, sink and volume engine. Pure.

Each runs in a directory of its own, to which the paths here are relative. The volume engine's
nodes, from the FUSE export down:

    top > [snapshot filter] > middle > [catch-up filter] > both > local
                                                           both > peer > link or sink
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import msgspec

from agent.replication.data_path import MAX_SIZE, Endpoint

# Files
PID_FILE: Final = "pid"
NBD_SOCKET: Final = "nbd"
MONITOR_SOCKET: Final = "qmp"
EVENTS: Final = "events"
KEYS: Final = "keys.psk"
DISK: Final = "disk"
PEER_SYMLINK: Final = "peer"  # beside the directories of the processes

# Nodes and exports
TOP: Final = "top"
MIDDLE: Final = "middle"
BOTH: Final = "both"
LOCAL: Final = "local"
PEER: Final = "peer"
MARKS: Final = "marks"
DATA: Final = "data"
IO_THREAD: Final = "io"

# Requests wait for a connection instead of failing: a time-out would leave ext4 read-only.
_FOR_EVER: Final = 2_000_000_000
_NOTHING: Final = {"driver": "null-co", "size": MAX_SIZE}
_LOCAL_SERVER: Final = ["--nbd-server", f"addr.type=unix,addr.path={NBD_SOCKET}"]

# The group ffdhe2048 of RFC 7919. Without it, a server spends seconds on making its own.
_DH_PARAMETERS: Final = """\
-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
"""


def key_files(endpoint: Endpoint) -> dict[str, bytes]:
    """Return the files that a server or link needs for TLS."""
    return {
        KEYS: f"qemu:{endpoint.key}\n".encode(),
        "dh-params.pem": _DH_PARAMETERS.encode(),
    }


def server(image: Path, endpoint: Endpoint) -> list[str]:
    address = f"addr.host={endpoint.address.replace(',', ',,')},addr.port={endpoint.port}"
    return [
        *("--object", "tls-creds-psk,id=tls,endpoint=server,dir=."),
        *_node(LOCAL, file_node(image)),
        *("--nbd-server", f"addr.type=inet,{address},tls-creds=tls"),
        *_export(nbd_export(DATA, LOCAL, writable=True)),
    ]


def link(endpoint: Endpoint) -> list[str]:
    address = {"type": "inet", "host": endpoint.address, "port": str(endpoint.port)}
    return [
        *("--object", "tls-creds-psk,id=tls,endpoint=client,dir=."),
        *_local_export({**_nbd_client(address), "tls-creds": "tls"}),
    ]


def sink() -> list[str]:
    return _local_export(_NOTHING)


def engine(image: Path) -> list[str]:
    both = {
        "driver": "quorum",
        "children": [LOCAL, PEER],
        "vote-threshold": 2,
        "read-pattern": "fifo",
    }
    return [
        *("--chardev", f"socket,id=commands,path={MONITOR_SOCKET},server=on,wait=off"),
        *("--monitor", "commands"),
        # Events go to a file, so that an I/O error is known even if no agent ran at the time.
        *("--chardev", f"pipe,id=events,path={EVENTS}", "--monitor", "events"),
        *("--object", f"iothread,id={IO_THREAD}"),
        *_node(LOCAL, file_node(image)),
        *_node(PEER, peer_node()),
        *_node(BOTH, both),
        *_node(MIDDLE, {"driver": "raw", "file": BOTH}),
        *_node(TOP, {"driver": "raw", "file": MIDDLE}),
        *_node(MARKS, _NOTHING),
        *_export(fuse_export(DISK, TOP, DISK)),
        *_LOCAL_SERVER,
        *_export(nbd_export(MARKS, MARKS, writable=True)),
    ]


def file_node(path: Path) -> dict[str, Any]:
    """Describe a file that bypasses the page cache, so that writing it needs no memory."""
    return {"driver": "file", "filename": str(path), "cache": {"direct": True}, "aio": "native"}


def peer_node() -> dict[str, Any]:
    """Describe a connection to whichever link or sink is in use.

    The wrapper also shields it from a job's cancellation, which would fail the requests that
    wait for a connection, and with them the application's writes.
    """
    return _write_only(_nbd_client({"type": "unix", "path": f"../{PEER_SYMLINK}"}))


def fuse_export(name: str, node: str, file: str) -> dict[str, Any]:
    """Describe a FUSE export. In the main thread it would deadlock with a catch-up."""
    return {
        "type": "fuse",
        "id": name,
        "node-name": node,
        "mountpoint": file,
        "writable": True,
        "allow-other": "off",
        "iothread": IO_THREAD,
        "fixed-iothread": True,
    }


def nbd_export(name: str, node: str, *, writable: bool) -> dict[str, Any]:
    return {"type": "nbd", "id": name, "name": name, "node-name": node, "writable": writable}


def _nbd_client(address: Mapping[str, str]) -> dict[str, Any]:
    return {"driver": "nbd", "server": address, "export": DATA, "reconnect-delay": _FOR_EVER}


def _write_only(node: Mapping[str, Any]) -> dict[str, Any]:
    """Wrap a node so that reads fail.

    After a read error of the local disk `quorum` asks its other child, and would believe a sink
    or a stale copy. Those cannot refuse it themselves: an NBD server hangs up on a read error,
    and its client then repeats the read for ever.
    """
    refusal = {"event": "none", "iotype": "read"}
    return {"driver": "blkdebug", "image": node, "inject-error": [refusal]}


def _local_export(node: Mapping[str, Any]) -> list[str]:
    return [*_node(DATA, node), *_LOCAL_SERVER, *_export(nbd_export(DATA, DATA, writable=True))]


def _node(name: str, options: Mapping[str, Any]) -> list[str]:
    return ["--blockdev", msgspec.json.encode({"node-name": name, **options}).decode()]


def _export(options: Mapping[str, Any]) -> list[str]:
    return ["--export", msgspec.json.encode(options).decode()]
