"""Subpaths and owners of volumes that replace bind mounts of a project directory."""

import os
import stat
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agent.engine.mounts import project_volumes
from agent.engine.records import MountPoint, Record
from shoal.model.apps.files.project_binds import CONTAINER_USER, PATH_LABEL
from shoal.model.container import ContainerConfig, HostConfig, Mount, VolumeOptions
from tests.integration.agent.seeded_host import write_files

pytestmark = pytest.mark.root


def prepare(directory: Path, user: str, subpath: str = "") -> None:
    """Prepare the mount at /data of `directory/volume`, for the image in `directory/image`."""
    for name in ("volume", "image"):
        (directory / name).mkdir(mode=0o755, exist_ok=True)
    options = VolumeOptions(labels={PATH_LABEL: "./data"}, subpath=subpath)
    requested = Mount(type="volume", source="data", target="/data", volume_options=options)
    source = str(directory / "volume")
    mount = MountPoint(
        type="volume", name="data", source=source, destination="/data", subpath=subpath
    )
    record = Record(
        id="c",
        name="c",
        created_at=datetime(2026, 1, 1, tzinfo=UTC),
        image_id="i",
        config=ContainerConfig(user=user),
        host_config=HostConfig(mounts=(requested,)),
        command=("sh",),
        mounts=(mount,),
    )
    project_volumes.prepare(record, directory / "image", set())


def test_empty_volume_gets_owner_and_mode_but_no_files_of_the_image(tmp_path: Path) -> None:
    write_files(tmp_path, {"image/data/file": "1"})
    os.chown(tmp_path / "image/data", 70, 71)
    (tmp_path / "image/data").chmod(0o750)
    prepare(tmp_path, "")
    status = (tmp_path / "volume").stat()
    assert (status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)) == (70, 71, 0o750)
    assert not list((tmp_path / "volume").iterdir())


def test_missing_subpath_and_empty_volume_are_owned_by_container_user(tmp_path: Path) -> None:
    prepare(tmp_path, "33", "a/b")
    prepare(tmp_path, "44")
    assert [(tmp_path / "volume" / p).stat().st_uid for p in ("", "a", "a/b")] == [44, 0, 33]


def test_volume_with_files_keeps_its_owner(tmp_path: Path) -> None:
    write_files(tmp_path, {"volume/dir/file": "1"})
    prepare(tmp_path, "33")
    assert (tmp_path / "volume").stat().st_uid == 0


def test_subpath_is_not_created_through_a_symlink(tmp_path: Path) -> None:
    write_files(tmp_path, {"volume/file": "1", "outside/file": "1"})
    (tmp_path / "volume/link").symlink_to(tmp_path / "outside")
    prepare(tmp_path, "33", "link/new")
    assert os.listdir(tmp_path / "outside") == ["file"]


def test_unowned_files_are_chowned_to_the_first_non_root_user(tmp_path: Path) -> None:
    write_files(tmp_path, {"volume/dir/file": "1", "volume/of-app": "1", "outside": "1"})
    (tmp_path / "volume/link").symlink_to(tmp_path / "outside")
    given = [tmp_path / "volume" / path for path in ("", "dir", "dir/file", "link")]
    for path in given:
        os.lchown(path, CONTAINER_USER, CONTAINER_USER)
    for user in ("", "33", "44"):
        prepare(tmp_path, user)
    assert {path.lstat().st_uid for path in given} == {33}
    assert {(tmp_path / path).stat().st_uid for path in ("volume/of-app", "outside")} == {0}
