"""The managers' addresses on disk, used to reconnect to the cluster after a restart.

The agent writes them when it creates or joins a cluster, and while its host runs a manager. The
local manager reads them, as does the agent until it receives a newer list.
"""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_json
from shoal.common.linux.synced_files import replace_file

_FILE = "managers.json"


def save_managers(state: str, managers: Sequence[str]) -> None:
    """Save the managers' gRPC addresses; skip the write if unchanged (disk may be full)."""
    if tuple(managers) == load_managers(state):
        return
    path = managers_path(state)
    if path.is_dir():
        delete_damaged(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, msgspec.json.encode(tuple(managers)), 0o644)


def load_managers(state: str) -> tuple[str, ...]:
    """Return the saved addresses; () if there are none, or the file is damaged."""
    try:
        return read_json(managers_path(state), tuple[str, ...])
    except FileNotFoundError, DamagedFile:
        return ()


def managers_path(state: str) -> Path:
    return Path(state) / _FILE
