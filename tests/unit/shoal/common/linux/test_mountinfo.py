"""Parsing the kernel's mountinfo."""

from pathlib import Path

import pytest

from shoal.common.linux.mountinfo import filesystem_at, is_mounted, mount_at, mounts

LINES = """\
21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/root rw,errors=remount-ro
22 21 0:20 / /proc rw,nosuid - proc proc rw
31 21 8:1 / /var/lib rw - xfs /dev/sda1 rw,attr2
32 21 8:2 / /var/lib rw - btrfs /dev/sda2 rw
33 21 0:41 / /mnt/with\\040space rw,relatime shared:9 master:1 - tmpfs tmpfs rw,size=1k
"""


def test_mount_points_are_unescaped_and_options_parsed() -> None:
    found = mounts(LINES)
    assert [str(mount.mount_point) for mount in found] == [
        *("/", "/proc", "/var/lib", "/var/lib"),
        "/mnt/with space",
    ]
    assert (found[-1].filesystem, found[-1].options) == ("tmpfs", "rw,size=1k")


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/", "ext4"),
        ("/var", "ext4"),
        ("/var/library", "ext4"),
        ("/var/lib", "btrfs"),
        ("/var/lib/shoal/images", "btrfs"),
        ("/mnt/with space/x", "tmpfs"),
    ],
)
def test_path_belongs_to_deepest_and_latest_mount(path: str, kind: str) -> None:
    assert filesystem_at(Path(path), mounts(LINES)) == kind


def test_filesystem_is_unknown_if_root_is_not_listed() -> None:
    assert filesystem_at(Path("/srv"), mounts(LINES.partition("\n")[2])) == ""


def test_is_mounted_reads_the_real_mount_table() -> None:
    assert is_mounted(Path("/proc"))
    assert not is_mounted(Path("/proc/self"))


def test_mount_at_returns_the_topmost_mount_of_exactly_that_path(tmp_path, monkeypatch) -> None:
    (tmp_path / "info").write_text(LINES)
    monkeypatch.setattr("shoal.common.linux.mountinfo._MOUNTINFO", tmp_path / "info")
    points = ("/", "/var/lib", "/mnt/with space")
    assert [mount_at(Path(point)).filesystem for point in points] == ["ext4", "btrfs", "tmpfs"]
    assert mount_at(Path("/var")) is None


def test_mount_point_may_contain_any_bytes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "info").write_bytes(b"33 21 0:41 / /caf\xe9\r\x0c rw - fuse nas rw\n")
    monkeypatch.setattr("shoal.common.linux.mountinfo._MOUNTINFO", tmp_path / "info")
    assert [bytes(mount.mount_point) for mount in mounts()] == [b"/caf\xe9\r\x0c"]
