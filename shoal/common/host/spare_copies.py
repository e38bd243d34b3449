"""Keeps a spare copy of files that a node cannot do without, and restores them. Blocking.

The files themselves stay the truth, because users change them without the spare. It is used
only when they are damaged.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import (
    DamagedFile,
    delete_damaged,
    parse_checked,
    read_checked,
    spare_of,
)
from shoal.common.linux.synced_files import replace_file
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_RESTORED = "Shoal has restored it from its spare copy. Check the disk for errors."
_DIGEST_BYTES = hashlib.sha256().digest_size


class _Spare(msgspec.Struct, frozen=True):
    contents: dict[str, bytes]
    modes: dict[str, int]
    witness: bytes


class VitalFiles(NamedTuple):
    """Files of one directory that belong together.

    Attributes:
        parsers: for each file, what rejects its damaged content.
        effect: what the damage costs if there is no spare copy.
        check_set: gets all contents, and rejects those that do not belong together.
        is_needed: whether the files must exist. Otherwise, deleting them deletes the spare.
        is_expected: whether other files prove that they existed, also without a spare.
        witness: the files never change unless this one does. That shows damage in a key, for
            which any bytes are valid.
    """

    parsers: Mapping[Path, Callable[[bytes], object]]
    effect: str
    remedies: Sequence[Remedy]
    severity: Severity = Severity.CRITICAL
    check_set: Callable[..., object] = lambda *_: None
    is_needed: Callable[[], bool] = lambda: False
    is_expected: Callable[[], bool] = lambda: False
    witness: Path | None = None

    @property
    def spare(self) -> Path:
        return spare_of(next(iter(self.parsers)))

    def signature(self) -> tuple[object, ...]:
        """Return a value that changes when one of the files does."""
        return tuple(map(_signature, filter(None, (*self.parsers, self.spare, self.witness))))

    def damages(self) -> list[DamagedFile]:
        """Return the damaged files. Writes nothing."""
        return self._examine(self._load_spare())[1]

    def has_spare(self) -> bool:
        return self._load_spare() is not None

    def keep_spare(self, *, is_verified: bool = False) -> list[DamagedFile]:
        """Bring the spare up to date, unless files are damaged; return those.

        Files with a `witness` enter the spare only if the caller has proven them right.
        """
        spare = self._load_spare()
        contents, damages = self._examine(spare)
        if damages:
            return damages
        try:
            is_known = spare is not None and [*spare.contents.values()] == [*contents.values()]
            if contents and (self.witness is None or is_verified or is_known):
                self._save_spare(contents, spare)
            # The files may have been deleted meanwhile, and a deleted key must stay so.
            if not any(map(os.path.lexists, self.parsers)) and os.path.lexists(self.spare):
                delete_damaged(self.spare)
        except OSError as error:
            _log.warning("spare copy not updated", path=str(self.spare), reason=str(error))
        return []

    def repair(self, damaged: DamagedFiles) -> None:
        """Restore damaged files from the spare, or report them."""
        damages = self.keep_spare()
        if damages and (spare := self._load_spare()) is not None:
            try:
                self._restore(spare, damages, damaged)
            except OSError as error:
                _log.error("files not restored", path=str(self.spare), reason=str(error))
            damages = self.damages()
        for damage in damages:
            with contextlib.suppress(OSError):  # the report lasts only while its path exists
                self.spare.parent.mkdir(mode=0o700, exist_ok=True)
            damaged.report(damage, self.effect, self.remedies, self.severity)
        for path in {*self.parsers, self.spare.parent} - {damage.path for damage in damages}:
            damaged.intact(path)

    def _examine(self, spare: _Spare | None) -> tuple[dict[Path, bytes], list[DamagedFile]]:
        contents, damages, missing = {}, [], []
        for file, parse in self.parsers.items():
            try:
                contents[file] = content = read_checked(file, bytes)
                if spare is None or content != spare.contents.get(file.name):
                    parse_checked(file, content, parse)
            except FileNotFoundError:
                missing.append(file.name)
            except DamagedFile as damage:
                damages.append(damage)
        is_lost = contents or damages or (spare is not None and self.is_needed())
        if missing and (is_lost or self.is_expected()):
            damages.append(DamagedFile(self.spare.parent, f"it lacks {', '.join(missing)}"))
        if contents and not damages:
            damages = self._mismatches(contents, spare)
        return contents, damages

    def _mismatches(
        self, contents: Mapping[Path, bytes], spare: _Spare | None
    ) -> list[DamagedFile]:
        changed = [
            file
            for file, content in contents.items()
            if spare is None or content != spare.contents.get(file.name)
        ]
        if not changed:
            return []
        if spare is not None and spare.witness and spare.witness == self._witnessed():
            return [DamagedFile(file, "it differs from its spare copy") for file in changed]
        try:
            self.check_set(*contents.values())
        except (ValueError, ClusterError) as error:
            culprits = changed if spare is not None else [self.spare.parent]
            return [DamagedFile(path, f"files do not match ({error})") for path in culprits]
        return []

    def _witnessed(self) -> bytes:
        if self.witness is None:
            return b""
        try:
            return hashlib.sha256(read_checked(self.witness, bytes)).digest()
        except FileNotFoundError, DamagedFile:
            return b""

    def _load_spare(self) -> _Spare | None:
        try:
            spare = read_checked(self.spare, _decode)
        except FileNotFoundError, DamagedFile:
            return None
        return spare if spare.contents.keys() == {file.name for file in self.parsers} else None

    def _save_spare(self, contents: Mapping[Path, bytes], before: _Spare | None) -> None:
        spare = _Spare(
            {file.name: content for file, content in contents.items()},
            {file.name: file.stat().st_mode & 0o777 for file in contents},
            self._witnessed(),
        )
        if spare == before:
            return
        if before is None and os.path.lexists(self.spare):
            _log.warning("damaged file is rebuilt", path=str(self.spare))
            delete_damaged(self.spare)
        body = msgspec.msgpack.encode(spare)
        replace_file(self.spare, hashlib.sha256(body).digest() + body)

    def _restore(
        self, spare: _Spare, damages: Sequence[DamagedFile], damaged: DamagedFiles
    ) -> None:
        causes = {damage.path: damage for damage in damages}
        for file in self.parsers:
            content = spare.contents[file.name]
            try:
                if read_checked(file, bytes) == content:
                    continue
                damage = causes.get(file) or DamagedFile(
                    file, "the files beside it are damaged"
                )
            except DamagedFile as unreadable:
                damage = unreadable
            except FileNotFoundError:
                damage = DamagedFile(file, "it is missing")
            if not damaged.set_aside(damage, _RESTORED):
                return
            replace_file(file, content, spare.modes[file.name])
            _log.warning("file restored from its spare copy", path=str(file))


def _decode(content: bytes) -> _Spare:
    digest, body = content[:_DIGEST_BYTES], content[_DIGEST_BYTES:]
    if hashlib.sha256(body).digest() != digest:
        raise ValueError("wrong checksum")
    return msgspec.msgpack.decode(body, type=_Spare)


def _signature(file: Path) -> object:
    try:
        status = file.lstat()
    except OSError as error:
        return error.errno
    return status.st_ino, status.st_size, status.st_ctime_ns
