"""Receiving and fetching build contexts."""

import io
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from agent.build.builder import context
from shoal.model.errors import InvalidArgument, NotFound

pytestmark = pytest.mark.root


async def sent(
    files: dict[str, str], mode: str = "w", cut: int = 0, encoding: str = "utf-8"
) -> AsyncIterator[bytes]:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode=mode) as archive:  # type: ignore[call-overload]
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            if text.startswith("-> "):
                member.type, member.linkname = tarfile.SYMTYPE, text[3:]
                archive.addfile(member)
                continue
            content = text.encode(encoding)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    yield packed.getvalue()[: -cut or None]


async def test_compressed_context_is_unpacked_inside_its_root(tmp_path: Path) -> None:
    files = {"Dockerfile": "FROM a", "x/./y": "1", "../z": "2"}
    found = await context.receive(sent(files, "w:gz"), tmp_path, "")
    assert found.root is not None
    assert (found.dockerfile, (found.root / "x" / "y").read_text()) == ("FROM a", "1")
    assert (found.root / "z").read_text() == "2"


async def test_dockerfile_in_utf_16_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="Dockerfile is not UTF-8 text"):
        await context.receive(sent({"Dockerfile": "FROM a"}, encoding="utf-16"), tmp_path, "")


async def test_dockerfile_with_bom_is_read(tmp_path: Path) -> None:
    files = {"Dockerfile": "FROM a\r\n", ".dockerignore": "Docker*\r\n"}
    found = await context.receive(sent(files, encoding="utf-8-sig"), tmp_path, "")
    assert found.dockerfile == "FROM a\r\n"
    assert found.root is not None
    assert [file.name for file in found.root.iterdir()] == [".dockerignore"]


async def test_archive_without_end_marker_is_accepted(tmp_path: Path) -> None:
    archive = sent({"Dockerfile": "FROM a"}, cut=10240 - 512 - 6)
    assert (await context.receive(archive, tmp_path, "")).dockerfile == "FROM a"


async def test_custom_dockerfile_path_is_read_even_if_ignored(tmp_path: Path) -> None:
    files = {"dockerfile": "FROM a", "sub/df": "FROM b", ".dockerignore": "\ufeffsub/df\n.*"}
    found = await context.receive(sent(files), tmp_path, "sub/df")
    assert found.root is not None
    assert found.dockerfile == "FROM b"
    assert sorted(path.name for path in found.root.iterdir()) == ["dockerfile", "sub"]
    assert not (found.root / "sub" / "df").exists()


async def test_lowercase_dockerfile_is_found(tmp_path: Path) -> None:
    found = await context.receive(sent({"dockerfile": "FROM a"}), tmp_path, "")
    assert (found.dockerfile, found.name) == ("FROM a", "dockerfile")


@pytest.mark.parametrize("target", ["/etc/hostname", "../../../../../../etc/hostname"])
async def test_dockerfile_symlink_to_host_file_is_rejected(tmp_path: Path, target: str) -> None:
    with pytest.raises(InvalidArgument, match="Cannot locate specified Dockerfile: Dockerfile"):
        await context.receive(sent({"Dockerfile": f"-> {target}"}), tmp_path, "")


async def test_non_tar_context_is_rejected(tmp_path: Path) -> None:
    async def noise() -> AsyncIterator[bytes]:
        yield b"FROM busybox\n" * 100

    with pytest.raises(InvalidArgument, match="not a valid tar file"):
        await context.receive(noise(), tmp_path, "")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
async def test_dockerfile_is_fetched_over_http_with_redirect(
    tmp_path: Path, encoding: str
) -> None:
    async def answer(request: web.Request) -> web.Response:
        if request.path == "/old":
            raise web.HTTPFound("/new")
        return web.Response(body="FROM a\n".encode(encoding))

    app = web.Application()
    app.router.add_get("/{name}", answer)
    async with TestServer(app, host="127.0.0.1") as server:
        found = await context.fetch(f"http://127.0.0.1:{server.port}/old", tmp_path, "")
    assert (found.root, found.dockerfile) == (None, "FROM a\n")


async def test_fetch_error_masks_password_in_url(tmp_path: Path) -> None:
    async with TestServer(web.Application(), host="127.0.0.1") as server:
        place = f"127.0.0.1:{server.port}/a@b"
        with pytest.raises(NotFound, match=f"GET http://me:xxxxx@{place} with status 404"):
            await context.fetch(f"http://me:s3@cret@{place}", tmp_path, "")
    with pytest.raises(InvalidArgument) as refused:
        await context.fetch("http://me:secret@[::/", tmp_path, "")
    assert "secret" not in str(refused.value)
