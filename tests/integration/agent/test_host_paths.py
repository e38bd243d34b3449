"""The agent's host path reports, on a real file system."""

import os
import socket
from pathlib import Path

import aiohttp
import msgspec

from agent.api.checks.host_paths import HostPathHandlers
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.node_checks.host_paths import PathKind, PathState
from tests.containers import make_plugins


async def ask(directory: Path, *paths: str) -> tuple[int, bytes]:
    router, plugins = Router(), make_plugins(directory)
    router.bind_all(HostPathHandlers(plugins))
    connector = aiohttp.UnixConnector(str(directory / "api"))
    async with (
        EngineServer(router) as server,
        aiohttp.ClientSession(connector=connector) as http,
    ):
        await server.serve_unix(directory / "api")
        query = [("path", path) for path in paths]
        async with http.get("http://agent/shoal/host-paths", params=query) as response:
            return response.status, await response.read()


def create_files(root: Path) -> None:
    (root / "new disk/lost+found").mkdir(parents=True)
    (root / "a&b=ü/table").mkdir(parents=True)
    (root / "file").touch()
    (root / "link").symlink_to("a&b=ü")
    (root / "broken").symlink_to("unmounted/data")
    (root / "loop").symlink_to("loop")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(root / "socket"))


async def test_path_kinds_and_creation_errors_are_reported(tmp_path: Path) -> None:
    create_files(tmp_path)
    missing = PathKind.MISSING
    expected = {
        "new disk": (PathKind.EMPTY_DIRECTORY, ""),
        "a&b=ü": (PathKind.DIRECTORY, ""),
        "link": (PathKind.DIRECTORY, ""),
        "file": (PathKind.FILE, ""),
        "socket": (PathKind.SOCKET, ""),
        "/dev/null": (PathKind.DEVICE, ""),
        "not/there": (missing, ""),
        "file/below": (missing, f"{tmp_path}/file is not a directory"),
        "broken": (missing, f"{tmp_path}/broken is a broken symbolic link"),
        "/proc/none": (missing, "/proc is read-only"),
        "loop": (PathKind.UNKNOWN, "Too many levels of symbolic links"),
    }
    _, body = await ask(tmp_path, *(str(tmp_path / name) for name in expected))
    assert msgspec.json.decode(body, type=dict[str, PathState]) == {
        str(tmp_path / name): PathState(kind=kind, error=error)
        for name, (kind, error) in expected.items()
    }


async def test_relative_path_is_refused(tmp_path: Path) -> None:
    status, body = await ask(tmp_path, "data")
    assert (status, b"absolute paths" in body) == (400, True)
