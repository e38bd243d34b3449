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
        return folder_users.folder_user(Path("/srv/app/data"))

    monkeypatch.setattr(folder_users, "mounts", lambda: mounts(HOST_ROOT))
    bind = "4 2 8:1 / /host rw - ext4 /dev/sda1 rw\n"
    assert user(CONTAINER + bind).endswith("mounts it at /host")
    assert user(CONTAINER + HOST_ROOT) == ""
