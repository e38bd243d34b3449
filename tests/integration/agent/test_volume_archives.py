"""Archives of volumes, with the real tar."""

import io
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.backup.volume_archives import unpack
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
