"""Tells whether this manager's copy of the store may have come from another one's.

A Raft leader sends its whole database to a member that is far behind, damage included. etcd
renames that file over its own. So a record keeps the inode of the database that was there when
all copies were last equal. Blocking.
"""

from pathlib import Path

import structlog

from manager.nodes.membership.etcd_flags import DATA_DIRECTORY
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_json
from shoal.common.linux.synced_files import replace_file

_log = structlog.get_logger(__name__)


class Origin:
    """The record is in etcd's data directory, so a member that joins begins without one."""

    def __init__(self, state: Path | str) -> None:
        data = Path(state, "etcd", DATA_DIRECTORY)
        self._database, self._record = data / "member/snap/db", data / "compared.json"

    def inode(self) -> int:
        """Return the inode of the database; 0 if it is unknown."""
        try:
            return self._database.stat().st_ino
        except OSError:
            return 0

    def is_replaced(self) -> bool:
        """Whether the database is not the recorded one, or the record is damaged."""
        return self._recorded() not in (None, self.inode())

    def note_comparison(self, inode: int, *, are_all_equal: bool) -> None:
        """Record the database that was compared, if it is the first or equals all others."""
        if (recorded := self._recorded()) == inode or not (are_all_equal or recorded is None):
            return
        try:
            if self._record.is_dir():
                delete_damaged(self._record)
            replace_file(self._record, b"%d\n" % inode)
        except OSError as error:
            _log.warning("comparison not recorded", path=str(self._record), reason=str(error))

    def _recorded(self) -> int | None:
        try:
            return read_json(self._record, int)
        except FileNotFoundError:
            return None
        except DamagedFile, OSError:
            return -1
