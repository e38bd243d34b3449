"""Archives of volumes, with the real tar."""

import asyncio
import io
import subprocess
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.volumes.archives import pack, unpack
from shoal.model.errors import FailedPrecondition

pytestmark = pytest.mark.root


def archive_with(name: str, link_target: Path) -> bytes:
    content, link = io.BytesIO(), tarfile.TarInfo("link")
    link.type, link.linkname = tarfile.SYMTYPE, str(link_target)
    with tarfile.open(fileobj=content, mode="w:gz") as archive:
        archive.addfile(link)
        archive.addfile(tarfile.TarInfo(name))
    return content.getvalue()


@pytest.mark.parametrize(
    ("name", "length"), [("../escaped", None), ("link/escaped", None), ("cut", -4), ("none", 0)]
)
async def test_bad_archives_are_refused(tmp_path: Path, name: str, length: int | None) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield archive_with(name, tmp_path)[:length]

    (tmp_path / "volume").mkdir()
    with pytest.raises(FailedPrecondition):
        await unpack(chunks(), tmp_path / "volume")
    assert not (tmp_path / "escaped").exists()


def test_archive_includes_a_file_system_mounted_inside_the_volume(tmp_path: Path) -> None:
    """This includes btrfs subvolumes, which a move deletes with the old copy."""
    content, inner = bytearray(), tmp_path / "wal"

    async def write(chunk: bytes) -> None:
        content.extend(chunk)

    inner.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", inner], check=True)
    try:
        (inner / "1").touch()
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            runner.run(pack(tmp_path, write))
    finally:
        subprocess.run(["umount", "--lazy", inner], check=True)
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        assert "./wal/1" in archive.getnames()
