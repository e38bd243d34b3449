"""What a client reports about the files that become secrets and configs. Pure."""

import stat

from shoal.model.formats.json_names import SwarmJSON

_SYSTEM_IDS = range(1, 1000)


class LocalMode(SwarmJSON, frozen=True):
    """A file's permissions, and its uid and gid if they mean something in a container."""

    mode: int
    owner: tuple[int, int] | None = None


def is_system_owned(uid: int, gid: int, mode: int) -> bool:
    """Whether a file belongs to a daemon, or is root's and readable by a daemon's group.

    A person's file does not count by its group: `users` has the ID 100.
    """
    return uid in _SYSTEM_IDS or (uid == 0 and gid in _SYSTEM_IDS and bool(mode & stat.S_IRGRP))
