"""Which mount tables count as using a folder."""

from pathlib import Path

from shoal.cli.binds import folder_users
from shoal.common.linux.mountinfo import mounts

HOST_ROOT = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
CONTAINER = (
    "2 0 0:50 / / rw - overlay overlay rw\n"
    "3 2 8:1 /run/c/hosts /etc/hosts rw - ext4 /dev/sda1 rw\n"
)


def test_host_root_counts_as_a_bind_but_not_while_a_container_starts(monkeypatch) -> None:
    def user(table: str) -> str:
        monkeypatch.setattr(folder_users, "_mount_tables", lambda: [("0", mounts(table))])
        return folder_users.FolderUsers().user_of(Path("/srv/app/data"))

    monkeypatch.setattr(folder_users, "mounts", lambda: mounts(HOST_ROOT))
    bind = "4 2 8:1 / /host rw - ext4 /dev/sda1 rw\n"
    assert user(CONTAINER + bind).endswith("mounts it at /host")
    assert user(CONTAINER + HOST_ROOT) == ""


def test_many_folders_take_one_scan(monkeypatch) -> None:
    table = mounts(CONTAINER + "4 2 8:1 /srv/b /data rw - ext4 /dev/sda1 rw\n")
    scans = [[("0", table)]]
    monkeypatch.setattr(folder_users, "_mount_tables", scans.pop)
    monkeypatch.setattr(folder_users, "mounts", lambda: mounts(HOST_ROOT))
    users = folder_users.FolderUsers()
    assert [bool(users.user_of(Path("/srv", name))) for name in "abc"] == [False, True, False]
