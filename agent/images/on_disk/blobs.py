"""Stores blobs on disk by their digest: `blobs/sha256/<hex>`, with signatures beside them.

A blob is renamed into place after its digest is verified and its content synced. One that is
later found damaged is set aside, and counts as missing until it is added again. Blocking: the
store calls it in threads.
"""

import asyncio
import hashlib
import os
import stat
import threading
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO

from agent.disk.tree_removal import remove_path
from agent.images.manifest import DOCUMENT_LIMIT, digest_of
from agent.images.on_disk.damage_reports import DamageReports
from agent.images.on_disk.steps import Steps, hash_file, run_blocking, run_steps
from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted
from shoal.common.linux.checked_reads import DamagedFile, is_damage, read_checked
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import sync_directory
from shoal.model.errors import NotFound

_CHUNK = 1 << 20
_SIGNATURES = ".signatures"
_WRONG_DIGEST = "it does not match its digest"


class LostBlob(NotFound):
    """A blob is missing, or was set aside as damaged."""

    def __init__(self, file: Path) -> None:
        super().__init__(
            f"blob sha256:{file.name} is not in the image store: {file} is missing or damaged."
            " Pull, load or build its image again"
        )


class BlobStore:
    """The blobs of one directory. Safe to use from several threads."""

    def __init__(self, root: Path, reports: DamageReports) -> None:
        self._root = root / "sha256"
        self.reports = reports
        self._replacing = threading.Lock()  # held while a blob is set aside or added
        self._stuck: set[str] = set()  # damaged, but a full or read-only disk cannot move them

    def prepare(self) -> None:
        """Create the directory, and remove signatures orphaned by a crash."""
        self._root.mkdir(parents=True, exist_ok=True, mode=0o700)
        for file in matching(self._root, "*.*"):
            blob = file.with_suffix("")
            is_needed = os.path.lexists(blob) or self.reports.is_set_aside(blob)
            if file.suffix != _SIGNATURES or not is_needed:
                remove_path(file)

    def path(self, digest: str) -> Path:
        """Return the path for a blob, which may not exist. `digest` must be well-formed."""
        return self._root / digest.removeprefix("sha256:")

    def signatures_path(self, digest: str) -> Path:
        """Return the path for the signatures of a blob. They are deleted with it."""
        return self.path(digest).with_suffix(_SIGNATURES)

    def has(self, digest: str) -> bool:
        return digest not in self._stuck and os.path.lexists(self.path(digest))

    def find(self, digest: str) -> Path | None:
        """Return the path of a blob, or None if it does not exist."""
        return self.path(digest) if self.has(digest) else None

    def link(self, digest: str, target: Path) -> bool:
        """Hard-link a blob to `target`; return False if the blob does not exist."""
        if digest in self._stuck:
            return False
        try:
            os.link(self.path(digest), target, follow_symlinks=False)
        except FileExistsError:
            return True
        except FileNotFoundError:
            return False
        return True

    def link_if_whole(self, digest: str, target: Path) -> bool:
        """Like `link`, but read the blob first. A damaged one is set aside."""
        return target.exists() or (
            run_blocking(self.check(digest)) and self.link(digest, target)
        )

    def is_linked(self, digest: str, file: Path) -> bool:
        """Whether a file is a hard link to a stored blob."""
        return self.has(digest) and _inode(self.path(digest)) == _inode(file)

    def size(self, digest: str) -> int:
        return self.path(digest).stat().st_size

    def written_at(self, digest: str) -> int:
        """Return a blob's modification time in nanoseconds; 0 if it is missing."""
        try:
            return self.path(digest).lstat().st_mtime_ns
        except FileNotFoundError:
            return 0

    def read(self, digest: str) -> bytes:
        """Return a verified manifest, index or configuration, or raise LostBlob."""
        file = self.path(digest)
        inode = _inode(file)
        try:
            return read_checked(file, partial(_verified, digest))
        except FileNotFoundError as error:
            raise LostBlob(file) from error
        except DamagedFile as damage:
            self._set_aside(digest, inode, damage)
            raise LostBlob(file) from damage

    def may_be_document(self, digest: str) -> bool:
        """Whether a blob is small and begins like a JSON object."""
        with suppress(OSError):
            if 0 < self.size(digest) <= DOCUMENT_LIMIT:
                with self.path(digest).open("rb") as content:
                    return content.read(512).lstrip().startswith(b"{")
        return False

    def check(self, digest: str) -> Steps[bool]:
        """Read a blob; return whether it exists and is whole. A damaged one is set aside."""
        file = self.path(digest)
        inode, cause = _inode(file), _WRONG_DIGEST
        try:
            content = os.open(file, os.O_RDONLY | os.O_NONBLOCK)  # a FIFO would block
            try:
                if (yield from hash_file(content)) == digest:
                    return self.has(digest)
            finally:
                os.close(content)
        except FileNotFoundError:
            if inode is None:
                return False
        except OSError as error:
            if not is_damage(error):
                raise
            cause = f"it cannot be read ({error.strerror})"
        self._set_aside(digest, inode, DamagedFile(file, cause))
        return False

    def require(self, digest: str, links: Path | None = None) -> Steps[None]:
        """Like `check`, but raise LostBlob. With `links`, read the blob's hard link there."""
        if links is not None:
            with suppress(OSError), (links / self.path(digest).name).open("rb") as content:
                if (yield from hash_file(content.fileno())) == digest:
                    return
        if not (yield from self.check(digest)) or links is not None:
            raise LostBlob(self.path(digest))

    async def checked_chunks(self, digest: str) -> AsyncGenerator[bytes]:
        """Yield a blob. If it is damaged, raise LostBlob in place of the last chunk."""
        found, held = hashlib.sha256(), b""

        def read() -> bytes:
            found.update(chunk := content.read(_CHUNK))
            return chunk

        try:
            with await open_in_thread(lambda: self.path(digest).open("rb")) as content:
                while chunk := await uninterrupted(asyncio.to_thread(read)):
                    if held:
                        yield held
                    held = chunk
        except OSError:
            await run_steps(self.require(digest))
            raise
        if f"sha256:{found.hexdigest()}" != digest:
            await run_steps(self.check(digest))
            raise LostBlob(self.path(digest))
        yield held

    def check_size(self, digest: str, size: int) -> None:
        """Check a blob only if it is no file of the size that its manifest declares."""
        with suppress(OSError):  # `check` tells why
            status = self.path(digest).lstat()
            if stat.S_ISREG(status.st_mode) and status.st_size == size:
                return
        run_blocking(self.check(digest))

    def _set_aside(self, digest: str, inode: int | None, damage: DamagedFile) -> None:
        with self._replacing:
            if inode is not None and _inode(damage.path) == inode and digest not in self._stuck:
                self.reports.set_aside(damage)
                if os.path.lexists(damage.path):
                    self._stuck.add(digest)

    def add(self, documents: Iterable[bytes], files: Mapping[str, Path], staging: Path) -> None:
        """Store small documents, and move files in whose digests the caller has verified.

        `staging` is a directory on the same disk.
        """
        new = {digest: file for digest, file in files.items() if not self.has(digest)}
        for content in documents:
            if not run_blocking(self.check(digest := digest_of(content))):
                new[digest] = staging / digest.removeprefix("sha256:")
                new[digest].write_bytes(content)
        for digest, file in new.items():
            with file.open("rb") as opened:
                os.fsync(opened.fileno())
            file.chmod(0o600)
            with self._replacing:
                if digest in self._stuck:
                    remove_path(self.path(digest))
                file.rename(self.path(digest))
                self._stuck.discard(digest)
                self.reports.end(self.path(digest))
        if new:
            sync_directory(self._root)

    def delete(self, digest: str) -> None:
        remove_path(self.signatures_path(digest))
        remove_path(self.path(digest))
        self._stuck.discard(digest)
        self.reports.end(self.path(digest))
        self.reports.end(self.signatures_path(digest))

    def whole_digests(self) -> set[str]:
        """Return the digests for which `has` is true."""
        return self.digests() - self._stuck

    def digests(self) -> set[str]:
        names = (entry.name for entry in os.scandir(self._root))
        return {f"sha256:{name}" for name in names if "." not in name}


def _inode(file: Path) -> int | None:
    try:
        return file.lstat().st_ino
    except FileNotFoundError:
        return None
    except OSError as error:
        if not is_damage(error):
            raise
        return 0


def _verified(digest: str, content: bytes) -> bytes:
    if digest_of(content) != digest:
        raise ValueError(_WRONG_DIGEST)
    return content


def digest_of_file(content: IO[bytes]) -> str:
    """Return the sha256 digest of the rest of an open file."""
    digest = hashlib.sha256()
    while chunk := content.read(_CHUNK):
        digest.update(chunk)
    return "sha256:" + digest.hexdigest()
