"""`POST /build?version=2`: BuildKit for API clients, and for Docker's CLI up to 20.10."""

import asyncio
import base64
import contextlib
import json
import tempfile
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from proto.buildkit import control_pb2, filesync_pb2_grpc
from shoal.cli.build.connections import open_session, serve_session, session_server
from shoal.cli.build.file_service import FileService
from shoal.cli.client.api import Client
from tests.e2e.cluster import Cluster
from tests.unit.agent.images.crafting import entry, tar

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(120)]

DOCKERFILE = b"FROM busybox\nARG WORD\nRUN --mount=target=/in echo $WORD $(cat /in/a) | tee /b"
ARCHIVE = tar(entry("Dockerfile", DOCKERFILE), entry("a", b"uploaded"))


async def post(host: Cluster, body: bytes = b"", **query: str) -> list[dict[str, Any]]:
    """Return the messages of the response."""
    socket = host.hosts["m1"]["docker_host"].removeprefix("unix://")
    async with (
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(socket)) as http,
        http.post(
            "http://docker/v1.41/build", params={"version": "2", **query}, data=body
        ) as r,
    ):
        return [json.loads(line) for line in (await r.text()).splitlines()]


def output_of(messages: list[dict[str, Any]]) -> bytes:
    traces = [
        message["aux"] for message in messages if message.get("id") == "moby.buildkit.trace"
    ]
    updates = [
        control_pb2.StatusResponse.FromString(base64.b64decode(trace)) for trace in traces
    ]
    return b"".join(line.msg for update in updates for line in update.logs)


async def test_context_is_read_from_request_body(host: Cluster) -> None:
    messages = await post(host, ARCHIVE, t="version:2", buildargs='{"WORD": "body"}')
    assert output_of(messages) == b"body uploaded\n"
    image_id = host.docker("m1", "inspect", "-f{{.Id}}", "version:2")
    assert messages[-1] == {"id": "moby.image.id", "aux": {"ID": image_id}}


async def test_context_is_read_from_separate_upload_request(host: Cluster) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(post(host, ARCHIVE, buildid="upload-request:paired"))
        [message] = await post(host, remote="upload-request", buildid="paired", q="1")
    image_id = message["stream"].strip()
    assert host.docker("m1", "run", "--rm", image_id, "cat", "/b") == "uploaded"


async def test_context_is_read_from_client_session(host: Cluster, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_bytes(DOCKERFILE + b"; exit 3")
    (tmp_path / "a").write_text("served")
    url, server = host.hosts["m1"]["docker_host"], session_server()
    files = FileService({"context": tmp_path, "dockerfile": tmp_path}, {})
    filesync_pb2_grpc.add_FileSyncServicer_to_server(files, server)
    with tempfile.TemporaryDirectory(dir="/tmp") as work:
        async with (
            contextlib.aclosing(Client(url, url.removeprefix("unix://"))) as client,
            open_session(client, "version2", "") as session,
            serve_session(session, server, Path(work, "session")),
        ):
            messages = await post(host, remote="client-session", session="version2")
    assert output_of(messages) == b"served\n"
    assert messages[-1]["error"].endswith("exit code: 3")


async def test_client_files_without_a_session_are_refused(host: Cluster) -> None:
    assert "names no session" in (await post(host, remote="client-session"))[-1]["error"]
