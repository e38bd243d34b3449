"""What is mounted, from the kernel's own lines."""

from pathlib import Path

import pytest

from shoal.common.linux.mountinfo import filesystem_at, is_mounted, mounts

LINES = """\
21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/root rw,errors=remount-ro
22 21 0:20 / /proc rw,nosuid - proc proc rw
31 21 8:1 / /var/lib rw - xfs /dev/sda1 rw,attr2
32 21 8:2 / /var/lib rw - btrfs /dev/sda2 rw
33 21 0:41 / /mnt/with\\040space rw,relatime shared:9 master:1 - tmpfs tmpfs rw,size=1k
"""


def test_names_are_as_written_and_options_of_the_file_system() -> None:
    found = mounts(LINES)
    assert [str(each.mount_point) for each in found] == [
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
def test_a_path_is_on_the_deepest_mount_and_there_on_the_last(path: str, kind: str) -> None:
    assert filesystem_at(Path(path), mounts(LINES)) == kind


def test_nothing_is_known_of_a_root_that_is_no_mount() -> None:
    assert filesystem_at(Path("/srv"), mounts(LINES.partition("\n")[2])) == ""


def test_the_kernel_is_read() -> None:
    assert is_mounted(Path("/proc"))
    assert not is_mounted(Path("/proc/self"))


def test_a_name_may_have_any_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "info").write_bytes(b"33 21 0:41 / /caf\xe9\r\x0c rw - fuse nas rw\n")
    monkeypatch.setattr("shoal.common.linux.mountinfo._MOUNTINFO", tmp_path / "info")
    assert [bytes(each.mount_point) for each in mounts()] == [b"/caf\xe9\r\x0c"]
