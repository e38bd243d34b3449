"""A copy of runc or crun, to which no AppArmor profile of the host attaches.

Ubuntu and Debian 13 have profiles for the installed paths. With no-new-privileges, crun stacks
the container's profile on its own, and Ubuntu's kernel then denies the container all sockets.
"""

import errno
import os
from pathlib import Path

import structlog

from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_checked
from shoal.common.linux.synced_files import replace_file

_log = structlog.get_logger(__name__)


class ProgramCopy:
    """Keeps `file` equal to the installed program, so that security updates apply at once."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._source: tuple[int, ...] = ()
        self._logged = ""

    def path_for(self, installed: str) -> str:
        """Return the path of a current copy, or `installed` if there can be none."""
        try:
            self._refresh(Path(installed))
        except OSError as error:  # containers must also start while the disk is full
            if self._logged != str(error):
                self._logged = str(error)
                _log.warning("cannot copy the OCI runtime", path=installed, reason=str(error))
            return installed
        return str(self._file)

    def _refresh(self, installed: Path) -> None:
        status = installed.stat()
        source = (status.st_dev, status.st_ino, status.st_size, status.st_ctime_ns)
        if source != self._source or not self._file.exists():
            self._write(installed.read_bytes())
            self._source = source
        if not os.access(self._file, os.X_OK):
            raise OSError(errno.EACCES, "it is mounted with noexec", str(self._file))

    def _write(self, content: bytes) -> None:
        try:
            if read_checked(self._file, bytes) == content:
                return
        except FileNotFoundError, DamagedFile:
            delete_damaged(self._file)
        self._file.parent.mkdir(mode=0o700, exist_ok=True)
        # After a power cut, the next agent finds the difference.
        replace_file(self._file, content, 0o755, sync="none")
