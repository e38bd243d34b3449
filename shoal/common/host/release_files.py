"""Which version ran on this host last, and the format of its etcd member's data. Blocking.

These two files let Shoal reject an incompatible version before it opens any data. The second is
in etcd's directory, so it is deleted when the node is demoted.
"""

import os
import sys
from pathlib import Path

import msgspec

from shoal import __version__
from shoal.common.host.config import HostConfig
from shoal.common.host.etcd_programs import choose_etcd
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_json
from shoal.common.linux.synced_files import replace_file
from shoal.model.releases import (
    OLDEST_VERSION,
    STATE_FORMAT,
    Format,
    MemberFormat,
    Release,
)

REFUSED_STATUS = os.EX_CONFIG
"""Exit status for an incompatible version, checked by the unit and the package's `preinst`."""


class LastStart(msgspec.Struct, frozen=True, kw_only=True):
    """A supervisor's release, Python environment and process id."""

    version: str
    prefix: str = ""
    pid: int = 0
    oldest: str = ""

    @property
    def release(self) -> Release:
        return Release(self.version, self.oldest)


def last_start_path(config: HostConfig) -> Path:
    return Path(config.state) / "release.json"


def load_last_start(config: HostConfig) -> LastStart | None:
    return _load(last_start_path(config), LastStart)


def record_start(config: HostConfig) -> None:
    start = LastStart(
        version=__version__, prefix=sys.prefix, pid=os.getpid(), oldest=OLDEST_VERSION
    )
    _save(last_start_path(config), start)


def load_member_format(state: str) -> MemberFormat | None:
    return _load(_member_path(state), MemberFormat)


def save_member_format(config: HostConfig, member: MemberFormat) -> None:
    _save(_member_path(config.state), member)


def newest_format(config: HostConfig) -> Format:
    """Return the newest format that this version can run on this host."""
    return Format(STATE_FORMAT, choose_etcd(config).version)


def _member_path(state: str) -> Path:
    return Path(state) / "etcd" / "format.json"


def _load[T](path: Path, kind: type[T]) -> T | None:
    try:
        return read_json(path, kind)
    except OSError, DamagedFile:
        return None  # such as an empty file after a power cut; the next start writes it again


def _save(path: Path, record: msgspec.Struct) -> None:
    """Replace the file, ignoring errors: a host must start even with a full disk."""
    try:
        if path.is_dir():
            delete_damaged(path)
        replace_file(path, msgspec.json.encode(record), 0o644, sync="none")
    except OSError as error:
        import structlog  # slow to import, and read-only commands do not need it

        structlog.get_logger(__name__).warning(
            "file not written", path=str(path), reason=str(error)
        )
