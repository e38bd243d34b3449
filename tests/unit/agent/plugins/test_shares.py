"""Which shares a host declares, and which binds wait for one that is not mounted."""

from pathlib import Path

import pytest

from agent.plugins.declared_shares import declared_shares
from agent.plugins.shares import BoundPath, ShareNotMounted
from shoal.common.clock import monotonic
from shoal.common.linux import mountinfo
from shoal.model.errors import Conflict, NotFound
from tests.containers import make_shares

FSTAB = """\
# nas:/old /mnt/old nfs defaults
UUID=1 / ext4 defaults 0 1
/dev/sdb1 /mnt/disk ext4 nofail,_netdev
nas:/a /mnt/nfs/ nfs4
//nas/b\t/mnt/my\\040files cifs credentials=/root/nas 0 0
me@nas: /mnt/ssh fuse.sshfs noauto,x-systemd.automount
drive: /mnt/drive rclone rw
nas:/c /mnt/by-hand nfs noauto
nas:/d relative nfs
broken
"""


def test_fstab_declares_the_shares_that_are_mounted_without_a_user(tmp_path: Path) -> None:
    (tmp_path / "fstab").write_bytes(FSTAB.encode() + b"# \xff\n")
    found = declared_shares(tmp_path)
    assert [str(share.point) for share in found if share.is_disk] == ["/", "/mnt/disk"]
    assert [(str(share.point), share.filesystem) for share in found if not share.is_disk] == [
        ("/mnt/nfs", "nfs4"),
        ("/mnt/my files", "cifs"),
        ("/mnt/ssh", "fuse.sshfs"),
        ("/mnt/drive", "rclone"),
    ]


def test_enabled_mount_and_automount_units_declare_shares(tmp_path: Path) -> None:
    units = tmp_path / "systemd/system"
    (wants := units / "remote-fs.target.wants").mkdir(parents=True)
    for name, kind in (("a", "nfs"), ("b", "ext4"), ("off", "nfs"), ("disk", "ext4")):
        (units / f"mnt-{name}.mount").write_text(f"[Mount]\nWhere = /mnt/{name}\nType={kind}\n")
    (units / "mnt-b.mount.d").mkdir()
    (units / "mnt-b.mount.d/override.conf").write_text("[Mount]\nType=cifs\n")
    (tmp_path / "mnt-c.mount").write_text("[Mount]\nWhere=/mnt/c\nType=nfs\n")
    (wants / "mnt-c.mount").symlink_to(tmp_path / "mnt-c.mount")
    for name in ("mnt-a.mount", "mnt-b.automount", "mnt-disk.mount", "deleted.mount"):
        (wants / name).symlink_to(units / name)
    assert [(str(s.point), s.declared_in.name) for s in declared_shares(tmp_path)] == [
        ("/mnt/a", "mnt-a.mount"),
        ("/mnt/b", "mnt-b.automount"),
        ("/mnt/c", "mnt-c.mount"),
        ("/mnt/disk", "mnt-disk.mount"),
    ]


@pytest.fixture
def nas(tmp_path: Path) -> Path:
    """The mount point of a share in fstab."""
    (point := tmp_path / "mnt/nas").mkdir(parents=True)
    (tmp_path / "link").symlink_to("mnt/nas")
    (tmp_path / "fstab").write_text(f"nas:/ {tmp_path}/link nfs defaults\n")
    return point


@pytest.mark.parametrize(
    ("path", "propagation", "is_recursive", "waits"),
    [
        ("mnt/nas", "", False, True),
        ("mnt/nas/new/photos", "rslave", True, True),
        ("mnt/nas", "rshared", True, True),
        ("link/photos", "", True, True),
        ("mnt/other/../nas", "", True, True),
        ("mnt", "", True, True),
        ("mnt", "", False, False),
        ("mnt", "rslave", True, False),
        ("mnt/nas2", "", True, False),
        ("/", "", True, False),
    ],
)
async def test_bind_waits_only_if_it_would_get_the_local_disk(
    tmp_path: Path, nas: Path, path: str, propagation: str, is_recursive: bool, waits: bool
) -> None:
    bound = BoundPath(str(tmp_path / path), propagation, is_recursive)
    async with make_shares(tmp_path) as shares:
        if not waits:
            await shares.check([bound])
            return
        with pytest.raises(ShareNotMounted) as raised:
            await shares.check([bound])
    assert raised.value.delay == (
        f"waits for share {nas}, which is not mounted (nfs), so {bound.path} would get the"
        " local disk instead. Mount it; or, if it is gone for good, remove it from"
        f" {tmp_path}/fstab"
    )


async def test_share_is_expected_until_it_leaves_fstab(tmp_path: Path, nas: Path) -> None:
    async with make_shares(tmp_path) as shares:
        with pytest.raises(Conflict, match=f"first remove it from {tmp_path}/fstab"):
            await shares.forget(str(nas))
        (tmp_path / "fstab").write_text("")
        await shares.check([BoundPath(str(nas))])
        with pytest.raises(NotFound, match="it remembers none"):
            await shares.forget(str(nas))


async def test_damaged_list_of_shares_leaves_fstab_in_force(tmp_path: Path, nas: Path) -> None:
    (tmp_path / "state").mkdir()
    (tmp_path / "state/shares.json").write_bytes(b"\0\0")
    async with make_shares(tmp_path) as shares:
        with pytest.raises(ShareNotMounted):
            await shares.check([BoundPath(str(nas))])


@pytest.mark.parametrize(("kind", "key"), [("direct", ""), ("indirect", "server")])
async def test_automount_is_triggered_and_gets_a_pause_after_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, key: str
) -> None:
    """The mount table is a file here. The automount fails until its directory exists."""
    auto, table = tmp_path / "auto", tmp_path / "mountinfo"
    table.write_text(f"2 1 0:9 / {auto} rw - autofs systemd-1 rw,fd=5,{kind}\n")
    monkeypatch.setattr(mountinfo, "_MOUNTINFO", table)
    bound = BoundPath(str(auto / key / "photos"))
    async with make_shares(tmp_path) as shares:
        for _ in range(2):
            with pytest.raises(ShareNotMounted, match="its automount fails") as raised:
                await shares.check([bound])
            assert raised.value.share.point == auto / key
            (auto / key).mkdir(parents=True, exist_ok=True)
        monkeypatch.setattr("agent.plugins.shares.monotonic", lambda: monotonic() + 10)
        await shares.check([bound])


@pytest.fixture
def mount_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file in place of the kernel's table, with an automount at `mnt/auto`."""
    table = tmp_path / "mountinfo"
    table.write_text(f"2 1 0:9 / {tmp_path}/mnt/auto rw - autofs systemd-1 rw,fd=5,direct\n")
    monkeypatch.setattr(mountinfo, "_MOUNTINFO", table)
    return table


async def test_automount_of_a_local_disk_is_not_awaited_once_it_is_mounted(
    tmp_path: Path, mount_table: Path
) -> None:
    (point := tmp_path / "mnt/auto").mkdir(parents=True)
    async with make_shares(tmp_path) as shares:
        await shares.remember([str(point / "db")])
        with mount_table.open("a") as table:
            table.write(f"3 2 8:17 / {point} rw - ext4 /dev/sdb1 rw\n")
        await shares.check([BoundPath(str(point / "db"))])


@pytest.mark.usefixtures("mount_table")
async def test_bind_above_an_automounted_share_triggers_it(tmp_path: Path) -> None:
    (tmp_path / "fstab").write_text(f"nas:/ {tmp_path}/mnt/auto nfs x-systemd.automount\n")
    async with make_shares(tmp_path) as shares:
        await shares.check([BoundPath(str(tmp_path / "mnt"), "rslave", is_recursive=True)])
        with pytest.raises(ShareNotMounted, match="its automount fails"):
            await shares.check([BoundPath(str(tmp_path / "mnt"), is_recursive=True)])
