"""Overlay mounts, and images with symlinks that point outside the root file system."""

import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from agent.runtime.oci.rootfs import (
    block_device,
    create_workdir,
    host_devices,
    mount,
    open_inside,
    resolve_user,
    unmount,
    unmount_others,
)
from agent.runtime.oci.spec.request import User
from shoal.model.errors import InvalidArgument

pytestmark = pytest.mark.root


def layers(path: Path, count: int) -> list[Path]:
    made = []
    for number in range(count):
        layer = path / "layers" / f"{number:064d}"
        layer.mkdir(parents=True)
        (layer / "top").write_text(str(number))
        (layer / f"of-{number}").touch()
        made.append(layer)
    return made


@pytest.mark.parametrize("count", [1, 40, 127])
def test_the_first_layer_is_the_topmost(tmp_path: Path, count: int) -> None:
    """Docker images have up to 127 layers, and container paths are long."""
    place = tmp_path / "containers" / ("c" * 64) / "fs"
    merged = mount(place, layers(tmp_path, count))
    try:
        assert mount(place, []) == merged
        assert (merged / "top").read_text() == "0"
        assert len(list(merged.glob("of-*"))) == count
        (merged / "new").touch()
    finally:
        unmount(place)
    unmount(place)
    assert (place / "upper/new").exists()
    assert not list(merged.iterdir())


def test_mounts_of_removed_containers_are_unmounted(tmp_path: Path) -> None:
    lower = layers(tmp_path, 1)
    for name in ("kept", "gone"):
        mount(tmp_path / "all" / name, lower)
    try:
        unmount_others(tmp_path / "all", ["kept"])
        assert not os.path.ismount(tmp_path / "all/gone/merged")
        assert os.path.ismount(tmp_path / "all/kept/merged")
    finally:
        for name in ("kept", "gone"):
            unmount(tmp_path / "all" / name)


def test_symlinks_cannot_escape_the_image(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "passwd").write_text("evil:x:7:7::/:/bin/sh\n")
    rootfs = tmp_path / "rootfs"
    (rootfs / "etc").mkdir(parents=True)
    (rootfs / "etc/passwd").symlink_to(outside / "passwd")
    (rootfs / "link").symlink_to(outside)
    with pytest.raises(InvalidArgument, match="unable to find user evil"):
        resolve_user(rootfs, "evil")
    assert resolve_user(rootfs, "") == User()
    with pytest.raises(InvalidArgument):
        create_workdir(rootfs, "/link/made")
    assert [path.name for path in outside.iterdir()] == ["passwd"]
    create_workdir(rootfs, "/a/b")
    assert (rootfs / "a/b").is_dir()


def test_host_devices_are_listed_and_block_devices_resolved(tmp_path: Path) -> None:
    for name, kind, number in (
        ("null", stat.S_IFCHR, os.makedev(1, 3)),
        ("console", stat.S_IFCHR, os.makedev(5, 1)),
        ("in/ram", stat.S_IFBLK, os.makedev(1, 0)),
        ("pts/0", stat.S_IFCHR, os.makedev(1, 3)),
    ):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        os.mknod(tmp_path / name, 0o600 | kind, number)
    (tmp_path / "log").touch()
    (tmp_path / "link").symlink_to("null")
    found = [(device.path, device.kind, device.mode) for device in host_devices(tmp_path)]
    assert found == [(f"{tmp_path}/null", "c", 0o600), (f"{tmp_path}/in/ram", "b", 0o600)]
    assert block_device(f"{tmp_path}/in/ram") == (1, 0)
    for wrong in ("null", "nowhere"):
        with pytest.raises(InvalidArgument, match=wrong):
            block_device(f"{tmp_path}/{wrong}")


def test_device_nodes_of_an_image_are_not_opened_on_the_host(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    os.mknod(tmp_path / "etc/passwd", stat.S_IFCHR | 0o666, os.makedev(1, 5))
    (tmp_path / "link").symlink_to("/etc/passwd")
    for path in ("/etc/passwd", "/link"):
        with pytest.raises(PermissionError, match="device node"):
            open_inside(tmp_path, path, os.O_RDONLY)
    assert resolve_user(tmp_path, "7") == User(uid=7, gid=0)
    (tmp_path / "plain").write_text("x")
    with open(open_inside(tmp_path, "/plain", os.O_RDONLY), encoding="utf-8") as content:
        assert content.read() == "x"
    with pytest.raises(OSError, match="symbolic links"):
        open_inside(tmp_path, "/link", os.O_RDONLY | os.O_NOFOLLOW)


def test_symlink_with_dotdot_opens_during_concurrent_renames(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to("data/../" * 20 + "data")
    (tmp_path / "a").touch()
    renames = "import os\nfor _ in range(10_000): os.rename('a', 'b'); os.rename('b', 'a')"
    with subprocess.Popen([sys.executable, "-c", renames], cwd=tmp_path) as renaming:
        while renaming.poll() is None:
            os.close(open_inside(tmp_path, "/link", os.O_RDONLY))
    assert renaming.returncode == 0
