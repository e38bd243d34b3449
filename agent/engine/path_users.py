"""The `Users` of the host paths to which this host's containers have written.

They outlast the containers, because Compose and others remove a container before they create
the next one.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import msgspec

from agent.disk import state_files
from shoal.common.linux.checked_reads import DamagedFile
from shoal.model.nodes import state_records
from shoal.model.services.dockerenv import DOCKERENV_LABEL, MAX_USERS, Users, is_old

_MAX_PATHS = 2000
_LOST = (
    "It lists the host paths that containers without /.dockerenv have used. If you have removed"
    f" such a container, create it again with the label {DOCKERENV_LABEL}=false."
)


class PathUsers:
    """A bounded list in the state directory. A full disk only delays its write."""

    def __init__(self, state: Path, files: state_files.StateFiles) -> None:
        self._file = state / state_records.DOCKERENV_PATHS
        self._files = files
        self._writing = asyncio.Lock()
        self._paths: dict[str, Users] = {}
        try:
            parse = partial(msgspec.json.decode, type=dict[str, Users])
            self._paths = files.read_checked(self._file, parse)
        except FileNotFoundError:
            return
        except DamagedFile as damage:
            files.damaged.set_aside(damage, _LOST)

    def of(self, paths: Iterable[str]) -> dict[str, Users]:
        return {path: self._paths[path] for path in paths if path in self._paths}

    async def add(self, uses: Iterable[tuple[str, str, bool]]) -> None:
        """Store paths, each with a user and whether it has the file. Its first use counts."""
        added: dict[str, Users] = {}
        for path, user, has_file in uses:
            users = added.get(path) or self._paths.get(path, {})
            if (
                user not in users
                and len(users) < MAX_USERS
                and not (has_file and is_old(users))
            ):
                added[path] = {**users, user: has_file}
        if not added:
            return
        self._paths = _bounded(self._paths | added)
        async with self._writing:
            content = msgspec.json.encode(self._paths)
            keep = self._files.keep_always
            await asyncio.to_thread(keep, self._file, content, state_files.replace)


def _bounded(paths: dict[str, Users]) -> dict[str, Users]:
    """Keep the earliest paths of old data, which cannot be learned again, then the latest."""
    if len(paths) <= _MAX_PATHS:
        return paths
    old = [path for path, users in paths.items() if not all(users.values())]
    new = [path for path, users in reversed(paths.items()) if all(users.values())]
    kept = set((old + new)[:_MAX_PATHS])
    return {path: users for path, users in paths.items() if path in kept}
