"""Image and subpath mounts on a real kernel: subpaths cannot escape their volume."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.engine.container import Container
from agent.engine.mounts import images_and_subpaths
from agent.engine.mounts.images_and_subpaths import PreparedMounts
from agent.engine.records import MountPoint
from shoal.common.linux.mountinfo import mount_points_below
from shoal.model.errors import InvalidArgument, NotFound
from tests.containers import make_container, make_record

pytestmark = pytest.mark.root


class Bench:
    """A volume, and a container that mounts subpaths of it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.volume = directory / "volume"
        (self.volume / "sub").mkdir(parents=True)
        (self.volume / "sub/file").write_text("within")
        (self.volume / "good").symlink_to("sub")
        (self.volume / "bad").symlink_to("/")
        self.mounts = PreparedMounts(directory / "parts")

    def container(self, *mounts: MountPoint) -> Container:
        return make_container(self.directory, make_record("c1", image_id="own", mounts=mounts))

    def part(self, subpath: str) -> MountPoint:
        return MountPoint(
            type="volume", source=str(self.volume), destination="/p", subpath=subpath
        )


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    yield Bench(tmp_path)
    assert mount_points_below(tmp_path) == []


def test_directory_file_and_internal_symlink_subpaths_are_mounted(bench: Bench) -> None:
    for subpath, inside in (("sub", "file"), ("good", "file"), ("sub/file", "")):
        part = bench.part(subpath)
        container = bench.container(part)
        bench.mounts.mount(container, {})
        bench.mounts.mount(container, {})
        assert (Path(bench.mounts.source(container, part)) / inside).read_text() == "within"
        bench.mounts.unmount(container)
    assert (bench.volume / "sub/file").exists()


def test_escaping_or_missing_subpath_is_rejected(bench: Bench) -> None:
    with pytest.raises(InvalidArgument, match="path concatenation escapes the base directory"):
        bench.mounts.mount(bench.container(bench.part("bad/etc")), {})
    with pytest.raises(NotFound, match="cannot access path none"):
        bench.mounts.mount(bench.container(bench.part("none")), {})


def test_symlink_swap_after_start_does_not_redirect_mount(bench: Bench) -> None:
    part = bench.part("sub")
    container = bench.container(part)
    bench.mounts.mount(container, {})
    (bench.volume / "sub").rename(bench.volume / "away")
    (bench.volume / "sub").symlink_to("/etc")
    assert os.listdir(bench.mounts.source(container, part)) == ["file"]
    bench.mounts.unmount(container)
    with pytest.raises(InvalidArgument, match="escapes"):
        bench.mounts.mount(container, {})


def test_image_is_mounted_and_referenced_by_container(bench: Bench) -> None:
    whole = MountPoint(type="image", destination="/i", rw=False, image="other")
    part = MountPoint(type="image", destination="/j", image="other", subpath="sub/file")
    container = bench.container(whole, part)
    held = {"c1": "own", "c1:/i": "other", "c1:/j": "other"}
    assert images_and_subpaths.images_by_owner(container.record) == held
    bench.mounts.mount(container, {"other": [bench.volume]})
    assert (Path(bench.mounts.source(container, whole)) / "sub/file").read_text() == "within"
    assert Path(bench.mounts.source(container, part)).read_text() == "within"
    bench.mounts.unmount(container)


def test_mounts_of_removed_containers_are_cleaned_up(bench: Bench) -> None:
    bench.mounts.mount(bench.container(bench.part("sub")), {})
    bench.mounts.unmount_orphans({"c1"})
    assert len(mount_points_below(bench.directory)) == 1
    bench.mounts.unmount_orphans(set())
    assert list((bench.directory / "parts").iterdir()) == []
    assert (bench.volume / "sub/file").exists()
