"""Stores blobs on disk by their digest: `blobs/sha256/<hex>`, with signatures beside them.

A blob is renamed into place after its digest is verified and its content synced, so every file
there is complete and correct. Blocking: the store calls it in threads.
"""

import hashlib
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import IO

from shoal.common.linux.synced_files import sync_directory
from shoal.model.errors import NotFound

_CHUNK = 1 << 20
_SIGNATURES = ".signatures"


class BlobStore:
    """The blobs of one directory. Safe to use from several threads."""

    def __init__(self, root: Path) -> None:
        self._root = root / "sha256"

    def prepare(self) -> None:
        """Create the directory, and remove signatures orphaned by a crash."""
        self._root.mkdir(parents=True, exist_ok=True, mode=0o700)
        for file in self._root.glob("*.*"):
            if file.suffix != _SIGNATURES or not file.with_suffix("").exists():
                file.unlink()

    def path(self, digest: str) -> Path:
        """Return the path for a blob, which may not exist. `digest` must be well-formed."""
        return self._root / digest.removeprefix("sha256:")

    def signatures_path(self, digest: str) -> Path:
        """Return the path for the signatures of a blob. They are deleted with it."""
        return self.path(digest).with_suffix(_SIGNATURES)

    def has(self, digest: str) -> bool:
        return self.path(digest).exists()

    def find(self, digest: str) -> Path | None:
        """Return the path of a blob, or None if it does not exist."""
        return self.path(digest) if self.has(digest) else None

    def link(self, digest: str, target: Path) -> bool:
        """Hard-link a blob to `target`; return False if the blob does not exist."""
        try:
            os.link(self.path(digest), target)
        except FileExistsError:
            return True
        except FileNotFoundError:
            return False
        return True

    def size(self, digest: str) -> int:
        return self.path(digest).stat().st_size

    def read(self, digest: str) -> bytes:
        """Return the content of a small blob: a manifest, an index or a configuration."""
        try:
            return self.path(digest).read_bytes()
        except FileNotFoundError as error:
            raise NotFound(f"blob {digest} is not in the image store") from error

    def add(self, documents: Iterable[bytes], files: Mapping[str, Path], staging: Path) -> None:
        """Store small documents, and move files in whose digests the caller has verified.

        `staging` is a directory on the same disk.
        """
        new = {digest: file for digest, file in files.items() if not self.has(digest)}
        for content in documents:
            if not self.has(digest := "sha256:" + hashlib.sha256(content).hexdigest()):
                new[digest] = staging / digest.removeprefix("sha256:")
                new[digest].write_bytes(content)
        for digest, file in new.items():
            with file.open("rb") as opened:
                os.fsync(opened.fileno())
            file.chmod(0o600)
            file.rename(self.path(digest))
        if new:
            sync_directory(self._root)

    def delete(self, digest: str) -> None:
        self.signatures_path(digest).unlink(missing_ok=True)
        self.path(digest).unlink(missing_ok=True)

    def digests(self) -> set[str]:
        names = (entry.name for entry in os.scandir(self._root))
        return {f"sha256:{name}" for name in names if "." not in name}


def digest_of_file(content: IO[bytes]) -> str:
    """Return the sha256 digest of the rest of an open file."""
    digest = hashlib.sha256()
    while chunk := content.read(_CHUNK):
        digest.update(chunk)
    return "sha256:" + digest.hexdigest()
