"""Cached copies of a client's directory: which files are transferred or rejected."""

import os
from collections import deque
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

import grpc
import msgspec
import pytest

from agent.build.builder.cache.mounts import CacheMounts
from agent.build.builder.cache.pruning import LOCAL_SOURCE
from agent.build.builder.sources import files as sources
from agent.build.builder.sources.files import Source, combined_digest, find_sources
from agent.build.builder.sources.source_reader import Origin, SourceReader
from agent.build.buildkit.file_sync import FileTransfer
from agent.build.buildkit.kept_contexts import KeptContexts
from agent.runtime.oci.pidfd import boot_id
from proto.buildkit.filesync_pb2 import Packet, Stat
from shoal.common.clock import SystemClock
from shoal.model.dockerfile.build_protocol import CHANGE_ID
from shoal.model.errors import ClusterError
from shoal.model.formats.go_file_mode import DEVICE, DIRECTORY, FIFO, SOCKET, SYMLINK

pytestmark = pytest.mark.root


def file(
    path: str, kind: int = 0, *, time: int = 1, size: int = 2, link: str = "", change: str = "1"
) -> Stat:
    """Return a file list entry. An empty `change` makes it look like buildx's."""
    attributes = {CHANGE_ID: change.encode()} if change else {}
    return Stat(
        path=path, mode=kind | 0o750, size=size, modTime=time, linkname=link, xattrs=attributes
    )


class Client:
    """A `DiffCopy` stream whose files all have the same content."""

    def __init__(self, *files: Stat, content: bytes = b"hi") -> None:
        self.packets = deque([*(Packet(stat=stat) for stat in files), Packet()])
        self.requested: list[str] = []
        self._files = files
        self._content = content

    async def read(self) -> Any:
        return self.packets.popleft().SerializeToString() if self.packets else grpc.aio.EOF

    async def write(self, message: bytes) -> None:
        number = Packet.FromString(message).ID
        self.requested.append(self._files[number].path)
        for data in (self._content, b""):
            self.packets.append(Packet(type=Packet.PACKET_DATA, ID=number, data=data))


@pytest.fixture
async def caches(tmp_path: Path) -> CacheMounts:
    return await CacheMounts(tmp_path / "caches", SystemClock()).open()


async def receive(
    caches: CacheMounts, client: Client, *names: str, use_cache: bool = True
) -> Origin:
    async with AsyncExitStack() as stack:
        kept = KeptContexts(caches, stack, names, use_cache=use_cache)
        return await kept.receive("context", ("key",), FileTransfer(client), lambda _: None)


def times(found: list[Source]) -> list[int]:
    return [entry.modified for entry in found[0].entries[1:]]


async def sources_of(copy: Origin, wanted: str = ".") -> list[Source]:
    """Return sources as a build finds them, after comparing them with the files themselves."""
    found = await SourceReader().find(
        copy, lambda root, known: find_sources(root, wanted, known)
    )
    assert found == find_sources(copy.root, wanted)
    return found


@pytest.mark.slow
async def test_any_file_type_can_be_replaced_by_any_other(caches: CacheMounts) -> None:
    forms = [
        [],
        [file("x")],
        [file("x", size=0)],
        [file("x", DIRECTORY), file("x/y")],
        [file("x", SYMLINK, link="d")],
        [file("x", link="a")],
        [file("x", FIFO)],
        [file("x", SOCKET)],
        [file("x", 1 << 23, change="2")],
        [file("x", change="3"), file("y", link="x")],
        [file("x", link="a"), file("y", link="a")],
        [file("x", DIRECTORY | 1 << 22, time=10**9), file("x/y", DIRECTORY), file("x/y/z")],
    ]
    others = (file("a"), file("d", DIRECTORY))
    for now in forms:
        fresh = await receive(caches, Client(*others, *now), use_cache=False)
        wanted = await sources_of(fresh)
        for before in forms:
            await sources_of(await receive(caches, Client(*others, *before)))
            client = Client(*others, *now)
            copy = await receive(caches, client)
            found = await sources_of(copy)
            assert combined_digest(found) == combined_digest(wanted)
            assert times(found) == times(wanted)
            assert "a" not in client.requested


async def test_hard_links_and_times_follow_a_change(caches: CacheMounts) -> None:
    directory, link = file("d", DIRECTORY, time=5 * 10**9), file("z", link="d/a")
    await receive(caches, Client(directory, file("d/a"), link))
    copy = await receive(caches, Client(directory, file("d/a", time=2), link, content=b"ho"))
    assert (copy.root / "z").read_bytes() == b"ho"
    assert (copy.root / "d").stat().st_mtime == 5


async def test_received_files_are_not_read_again(
    caches: CacheMounts, monkeypatch: pytest.MonkeyPatch
) -> None:
    others = (file("d", DIRECTORY), file("d/b"), file("l", SYMLINK, link="d"))
    monkeypatch.setattr(sources, "read_file", None)
    for time in (1, 1, 2):
        copy = await receive(caches, Client(file("a", time=time), *others))
        for wanted in (".", "a", "l", "l/b", "*"):
            assert find_sources(copy.root, wanted, copy.load_known())


async def test_damaged_digests_are_not_used(caches: CacheMounts) -> None:
    copy = await receive(caches, Client(file("a")))
    stored = copy.root.with_name("tree.digests")
    whole = stored.read_bytes()
    for content in (b"", bytes(4), whole[:-1], whole[:-30] + bytes(10) + whole[-20:]):
        stored.write_bytes(content)
        await sources_of(copy)


async def test_interrupted_update_leaves_no_stale_digest(caches: CacheMounts) -> None:
    await receive(caches, Client(file("a"), file("b")))
    with pytest.raises(ClusterError, match="cannot read"):
        await receive(caches, Client(file("a", change="2"), file("b"), content=b""))
    copy = await receive(caches, Client(file("a"), file("b"), content=b"ho"))
    await sources_of(copy)
    assert (copy.root / "a").read_bytes() == b"ho"


@pytest.mark.parametrize(
    ("before", "after", "name", "use_cache"),
    [
        ("1", "2", "app", True),
        ("", "", "app", True),
        ("1", "1", "other", True),
        ("1", "1", "app", False),
    ],
)
async def test_new_content_with_the_same_size_and_time_arrives(
    caches: CacheMounts, before: str, after: str, name: str, use_cache: bool
) -> None:
    first = await sources_of(await receive(caches, Client(file("a", change=before)), "app"))
    changed = Client(file("a", change=after), content=b"ho")
    copy = await receive(caches, changed, name, use_cache=use_cache)
    assert (copy.root / "a").read_bytes() == b"ho"
    assert combined_digest(await sources_of(copy)) != combined_digest(first)


async def test_large_context_resends_only_files_with_whole_second_times(
    caches: CacheMounts,
) -> None:
    files = (file("large", size=1 << 30, change=""), file("npm", time=10**9, change=""))
    first, again = await sources_of(await receive(caches, Client(*files))), Client(*files)
    assert combined_digest(await sources_of(await receive(caches, again))) == combined_digest(
        first
    )
    assert again.requested == ["npm"]


async def test_copy_of_an_earlier_version_is_not_used(caches: CacheMounts) -> None:
    listing = (await receive(caches, Client(file("a")))).root.with_name("listing")
    _, files = msgspec.msgpack.decode(listing.read_bytes())
    fields = {"boot": boot_id(), "version": "1", "files": files, "unverified": "2"}
    listing.write_bytes(msgspec.msgpack.encode(fields))
    copy = await receive(caches, Client(file("a"), content=b"ho"))
    assert (copy.root / "a").read_bytes() == b"ho"
    await sources_of(copy)


@pytest.mark.parametrize("listed_size", [1, 3])
async def test_file_may_grow_or_shrink_while_it_is_sent(
    caches: CacheMounts, listed_size: int
) -> None:
    copy = await receive(caches, Client(file("log", size=listed_size)))
    assert (copy.root / "log").read_bytes() == b"hi"
    await sources_of(copy)


async def test_unreadable_file_is_not_copied_as_empty(caches: CacheMounts) -> None:
    with pytest.raises(ClusterError, match="the client cannot read a"):
        await receive(caches, Client(file("a"), content=b""))


async def test_trim_removes_old_copies_and_keeps_cache_mounts(caches: CacheMounts) -> None:
    async with caches.use("key", "mount", "shared") as mount:
        first, second = [await receive(caches, Client(file("a")), name) for name in "12"]
    await caches.trim(LOCAL_SOURCE, 1, timedelta(days=1))
    assert (first.root.exists(), second.root.exists()) == (False, True)
    await caches.trim(LOCAL_SOURCE, 1, timedelta())
    assert (second.root.exists(), mount.exists()) == (False, True)


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ([file("../a")], "not its directory"),
        ([file("/a")], "not its directory"),
        ([file("..", DIRECTORY)], "invalid or repeated"),
        ([file("a", SYMLINK, link="b"), file("a")], "invalid or repeated"),
        ([file("a", SYMLINK, link=".."), file("a/b")], "not its directory"),
        ([file("a", link="../listing")], "not a listed file"),
        ([file("a", DEVICE)], "is a device"),
        ([file("a", size=1 << 40)], "larger than 64 GiB"),
        ([file("a" * 300)], "name too long"),
    ],
)
async def test_invalid_file_list_is_rejected_and_leaves_nothing(
    caches: CacheMounts, tmp_path: Path, files: list[Stat], reason: str
) -> None:
    with pytest.raises(ClusterError, match=reason):
        await receive(caches, Client(*files))
    assert os.listdir(tmp_path / "caches") == []


async def test_transfer_aborted_by_client_is_an_error(caches: CacheMounts) -> None:
    client = Client()
    client.packets = deque([Packet(type=Packet.PACKET_ERR, data=b"no access")])
    for reason in ("cannot send its files: no access", "has ended the transfer"):
        with pytest.raises(ClusterError, match=reason):
            await receive(caches, client)
