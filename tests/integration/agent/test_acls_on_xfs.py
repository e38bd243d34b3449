"""ACLs survive a restore and a move onto XFS, which shows each under a second name."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.backups.files import snapshots
from agent.volumes.moving.partial_copies import FILES
from shoal.common.backup.restic import Restic
from tests.integration.agent.test_move_passes import ACL, Move
from tests.tools import UNSUPPORTED

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(300)]

ACCESS, DEFAULT = "system.posix_acl_access", "system.posix_acl_default"


@pytest.fixture
def xfs(tmp_path: Path) -> Iterator[Path]:
    if (mkfs := shutil.which("mkfs.xfs")) is None:
        pytest.skip("needs xfsprogs: run scripts/install --tests")
    image, place = tmp_path / "image", tmp_path / "xfs"
    place.mkdir()
    with image.open("wb") as file:
        file.truncate(320 << 20)
    subprocess.run([mkfs, "-q", image], check=True)
    if subprocess.run(["mount", "-o", "loop", image, place], check=False).returncode:
        pytest.skip(f"{UNSUPPORTED}: the kernel cannot mount an image with XFS")
    yield place
    subprocess.run(["umount", place], check=True)


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (shared := tmp_path / "_data/shared").mkdir(parents=True)
    (shared / "file").write_text("first")
    for path, name in ((shared / "file", ACCESS), (shared, ACCESS), (shared, DEFAULT)):
        os.setxattr(path, name, ACL)
    return shared.parent


def acls_in(root: Path) -> list[bytes]:
    places = (("shared/file", ACCESS), ("shared", ACCESS), ("shared", DEFAULT))
    return [os.getxattr(root / path, name) for path, name in places]


async def test_restore_keeps_acls(volume: Path, xfs: Path, tmp_path: Path) -> None:
    restic = Restic(str(tmp_path / "repository"), "key", tmp_path)
    await restic.run("init")
    saved = await snapshots.save_files(restic, volume, {})
    assert acls_in(await snapshots.restore_files(restic, saved.snapshot_id, xfs)) == [ACL] * 3


def test_last_pass_of_a_move_keeps_acls(volume: Path, xfs: Path) -> None:
    move = Move(volume, xfs / "copy")
    move.advance()
    (volume / "shared/file").write_text("later")
    move.apply(move.changes(is_final=True))
    assert acls_in(move.copy / FILES) == [ACL] * 3
