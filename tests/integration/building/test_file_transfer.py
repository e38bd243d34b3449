"""The file service of `shoal deploy` against the builder's end, over gRPC."""

import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest

from agent.build.builder.cache.mounts import CacheMounts
from agent.build.builder.sources.files import combined_digest, find_sources
from agent.build.buildkit import client_session
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.kept_contexts import KeptContexts
from proto.buildkit import filesync_pb2_grpc
from shoal.cli.build import file_service
from shoal.cli.build.connections import session_server
from shoal.common.clock import SystemClock
from shoal.model.dockerfile.build_protocol import DIFF_COPY_BATCHES
from shoal.model.errors import ClusterError

pytestmark = pytest.mark.root
both_methods = pytest.mark.parametrize("has_batches", [True, False])


class Builder:
    """Receives `context`, and counts the messages in both directions."""

    def __init__(self, channel: grpc.aio.Channel, caches: CacheMounts) -> None:
        self.messages = 0
        self._channel = channel
        self._caches = caches

    async def receive(self, *, has_batches: bool) -> Path:
        methods = frozenset([DIFF_COPY_BATCHES] if has_batches else [])
        session: Any = ClientSession
        async with (
            AsyncExitStack() as stack,
            session(self, methods, "").directory("context") as transfer,
        ):
            kept = KeptContexts(self._caches, stack)
            copy = await kept.receive("context", ("key",), transfer, lambda _: None)
        assert find_sources(copy.root, ".", copy.load_known()) == find_sources(copy.root, ".")
        return copy.root

    def stream_stream(self, method: str) -> Any:
        return self._channel.stream_stream(method, self._count, self._count)

    def _count(self, message: bytes) -> bytes:
        self.messages += 1
        return message


@pytest.fixture
def context(tmp_path: Path) -> Path:
    (tmp_path / "context").mkdir(mode=0o700)
    return tmp_path / "context"


@pytest.fixture
async def builder(context: Path, tmp_path: Path) -> AsyncIterator[Builder]:
    server, files = session_server(), file_service.FileService({"context": context}, {})
    filesync_pb2_grpc.add_FileSyncServicer_to_server(files, server)
    caches = await CacheMounts(tmp_path / "caches", SystemClock()).open()
    with tempfile.TemporaryDirectory(dir="/tmp") as short:
        server.add_insecure_port(f"unix:{short}/session")
        await server.start()
        try:
            async with grpc.aio.insecure_channel(f"unix:{short}/session") as channel:
                yield Builder(channel, caches)
        finally:
            await server.stop(None)


def digest(root: Path) -> str:
    return combined_digest(find_sources(root, "*"))


async def test_many_files_need_few_messages(builder: Builder, context: Path) -> None:
    (context / "d").mkdir()
    for number in range(600):
        (context / "d" / str(number)).write_text(str(number))
    assert digest(await builder.receive(has_batches=True)) == digest(context)
    assert builder.messages < 15


async def test_list_arrives_without_rows_as_between_versions(
    builder: Builder, context: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_session, "LIST_ROWS", "unknown")
    (context / "file").write_text("content")
    assert digest(await builder.receive(has_batches=True)) == digest(context)


@both_methods
async def test_files_of_any_size_arrive_in_messages_below_grpcs_default_limit(
    builder: Builder, context: Path, has_batches: bool
) -> None:
    for size in (0, 1, (1 << 20) - 1, 1 << 20, (1 << 20) + 1, 5 << 20):
        (context / str(size)).write_bytes(os.urandom(size))
    assert digest(await builder.receive(has_batches=has_batches)) == digest(context)


@both_methods
async def test_every_kind_of_change_arrives(
    builder: Builder, context: Path, has_batches: bool
) -> None:
    file, link = context / "file", context / "d" / "link"
    link.parent.mkdir()
    link.symlink_to("a")
    file.write_text("old")
    written = file.stat().st_mtime_ns

    def rewrite_with_same_size_and_time() -> None:
        file.write_text("new")
        os.utime(file, ns=(written, written))

    def point_link_elsewhere() -> None:
        link.unlink()
        link.symlink_to("b")

    seen = {digest(await builder.receive(has_batches=has_batches))}
    for change in (
        rewrite_with_same_size_and_time,
        lambda: file.chmod(0o4755),
        lambda: file.rename(context / "renamed"),
        point_link_elsewhere,
        link.unlink,
    ):
        change()
        found = digest(await builder.receive(has_batches=has_batches))
        assert found == digest(context)
        assert found not in seen
        seen.add(found)


@both_methods
@pytest.mark.parametrize("content", ["longer now", "s", None])
async def test_file_that_changes_after_the_listing_is_sent_whole_or_reported(
    builder: Builder,
    context: Path,
    monkeypatch: pytest.MonkeyPatch,
    has_batches: bool,
    content: str | None,
) -> None:
    file, describe = context / "file", file_service._describe
    file.write_text("old")

    def describe_then_change(*arguments: Any) -> list[Any]:
        listed = describe(*arguments)
        file.unlink()
        if content is not None:
            file.write_text(content)
        return listed

    monkeypatch.setattr(file_service, "_describe", describe_then_change)
    if content is None:
        with pytest.raises(ClusterError, match=r"cannot read .*file: No such file"):
            await builder.receive(has_batches=has_batches)
    else:
        assert (await builder.receive(has_batches=has_batches) / "file").read_text() == content
