"""The builder does not wait for `shoal deploy` more often than it must."""

import asyncio
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import MagicMock

import grpc
import pytest

from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.contexts import BuildInput
from agent.build.buildkit.options import parse_options
from proto.buildkit import filesync_pb2, filesync_pb2_grpc
from shoal.cli.build import file_service
from shoal.cli.build.connections import session_server
from shoal.model.dockerfile.build_protocol import DIFF_COPY_BATCHES
from shoal.model.errors import InvalidArgument

pytestmark = pytest.mark.root


@asynccontextmanager
async def main_context(tmp_path, files):
    (folder := tmp_path / "project").mkdir()
    for name, text in {"Dockerfile": "FROM scratch", **files}.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    server = session_server()
    service = file_service.FileService({"context": folder, "dockerfile": folder}, {})
    filesync_pb2_grpc.add_FileSyncServicer_to_server(service, server)
    async with asyncio.timeout(30), AsyncExitStack() as stack:
        socket = f"unix:{stack.enter_context(tempfile.TemporaryDirectory(dir='/tmp'))}/s"
        server.add_insecure_port(socket)
        await server.start()
        stack.push_async_callback(server.stop, None)
        channel = await stack.enter_async_context(grpc.aio.insecure_channel(socket))
        session = ClientSession(channel, frozenset([DIFF_COPY_BATCHES]), "")
        options, work = parse_options({}, {}), tmp_path / "work"
        yield await BuildInput(options, None, session, None, work, MagicMock()).main_context()


async def received(context):
    return sorted(path.name for path in (await context.files.directory()).root.iterdir())


async def test_dockerignore_is_requested_with_the_dockerfile(tmp_path, monkeypatch):
    send_list, both, lists = file_service._send_list, asyncio.Event(), []

    async def send_when_both_are_requested(*args, **options):
        lists.append(args)
        if len(lists) == 2:
            both.set()
        await both.wait()
        await send_list(*args, **options)

    monkeypatch.setattr(file_service, "_send_list", send_when_both_are_requested)
    async with main_context(tmp_path, {".dockerignore": "b", "a": "", "b": ""}) as context:
        assert await received(context) == [".dockerignore", "Dockerfile", "a"]
    assert len(lists) == 3


async def test_builder_does_not_wait_for_the_end_of_a_transfer(tmp_path, monkeypatch):
    write = file_service._Stream.write

    async def write_all_but_the_end(stream, packets):
        if any(packet.type == filesync_pb2.Packet.PACKET_FIN for packet in packets):
            await asyncio.Event().wait()
        await write(stream, packets)

    monkeypatch.setattr(file_service._Stream, "write", write_all_but_the_end)
    async with main_context(tmp_path, {"a": "text"}) as context:
        assert await received(context) == ["Dockerfile", "a"]


async def test_own_dockerignore_of_the_dockerfile_wins(tmp_path):
    files = {".dockerignore": "a", "Dockerfile.dockerignore": "*ignore", "a": ""}
    async with main_context(tmp_path, files) as context:
        assert await received(context) == ["Dockerfile", "a"]


async def test_unreadable_dockerignore_fails_only_a_step_that_needs_the_context(tmp_path):
    async with main_context(tmp_path, {".dockerignore/a": ""}) as context:
        with pytest.raises(InvalidArgument, match=r"\.dockerignore is not a file"):
            await received(context)
