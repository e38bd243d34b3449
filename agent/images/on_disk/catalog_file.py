"""Reads and writes the catalog file. Blocking: called in threads, one at a time."""

import contextlib
import os
from functools import partial
from pathlib import Path

import structlog

from agent.disk.state_files import StateFiles
from agent.images.manifest import digest_of
from agent.images.on_disk.blobs import BlobStore
from agent.images.on_disk.catalog import (
    FORMAT,
    Catalog,
    check_format,
    decode_catalog,
    encode_catalog,
    with_inferred_origins,
)
from agent.images.on_disk.catalog_recovery import find_unrecorded
from shoal.common.linux.checked_reads import DamagedFile, parse_checked, read_checked
from shoal.common.linux.synced_files import replace_file
from shoal.model.api.host_problems import Remedy

_log = structlog.get_logger(__name__)

_NAME_THEM = (
    Remedy(
        label="List the images without a name", command="docker images --filter dangling=true"
    ),
    Remedy(label="Name each with docker tag, or pull, load or build it again"),
)


class CatalogFile:
    """The file `catalog.json`, which is always replaced as a whole, and its spare copy.

    Blobs do not tell their names, so only the copy can bring those back. It begins with its
    digest.

    COMPAT(stored 0.4): Versions before 0.5 wrote only `catalog.json`, so the copy may be
    missing or out of date.
    """

    def __init__(self, path: Path, files: StateFiles) -> None:
        self._path = path
        self._copy = path.with_suffix(".copy")
        self._files = files

    def read(self, blobs: BlobStore) -> Catalog:
        """Load the catalog, or rebuild it. Raises Internal if it has a newer format."""
        copy = self._read_copy()
        try:
            content = self._files.read_checked(self._path, bytes)
            version, catalog = parse_checked(self._path, content, partial(_decode, copy))
        except FileNotFoundError:
            catalog = self._rebuild(blobs, copy, None)
        except DamagedFile as damage:
            catalog = self._rebuild(blobs, copy, damage)
        else:
            check_format(version)
            if copy != content:
                self._write_copy(content)
        return Catalog(
            {key: with_inferred_origins(record) for key, record in catalog.records.items()}
        )

    def write(self, catalog: Catalog, *, frees: bool) -> None:
        """Replace the file.

        `frees`: the change frees disk space, so it is also accepted while the disk is full, and
        written later.
        """
        save = self._files.keep if frees else self._files.write
        content = encode_catalog(catalog)
        save(self._path, content, replace_file)
        self._write_copy(content)

    def _rebuild(self, blobs: BlobStore, copy: bytes, damage: DamagedFile | None) -> Catalog:
        version, known = decode_catalog(copy) if copy else (FORMAT, Catalog({}))
        check_format(version)
        found = find_unrecorded(known, blobs)
        effect = (
            f"Shoal has rebuilt the list of images, but the names of {len(found)} are lost."
            " They are kept, and found by ID or digest. `docker image prune` would delete them."
        )
        damaged = self._files.damaged
        if damage is not None and found:
            damaged.set_aside(damage, effect, _NAME_THEM)
        elif damage is not None:
            damaged.discard(damage)
        elif found:
            damaged.report_missing(self._path, effect, _NAME_THEM)
        elif known.records:
            _log.warning("missing file is rebuilt", path=str(self._path))
        catalog = Catalog({**known.records, **{record.id: record for record in found}})
        # Also an empty one: else the blobs of an interrupted first pull would look like images.
        self.write(catalog, frees=True)
        return catalog

    def end_report(self) -> None:
        """End the report about lost names."""
        self._files.damaged.repaired(self._path)

    def _read_copy(self) -> bytes:
        """Return the catalog in the copy; empty if there is no whole one."""
        try:
            return read_checked(self._copy, _without_digest)
        except FileNotFoundError:
            return b""
        except DamagedFile as damage:
            self._files.damaged.discard(damage)
            return b""

    def _write_copy(self, content: bytes) -> None:
        """Replace the copy. It is not synced: the next start checks it."""
        try:
            replace_file(self._copy, _digest_line(content) + content, sync="none")
        except OSError as error:
            _log.warning("no copy of the image catalog is kept", reason=str(error))
            with contextlib.suppress(OSError):
                os.unlink(self._copy)  # an old copy would bring back old names


def _decode(copy: bytes, content: bytes) -> tuple[int, Catalog]:
    """Decode the catalog. No change of images alters just one byte, but a flipped bit does."""
    is_similar = len(copy) == len(content) and copy != content
    if is_similar and sum(a != b for a, b in zip(copy, content, strict=True)) == 1:
        raise ValueError("one byte differs from its copy")
    return decode_catalog(content)


def _digest_line(content: bytes) -> bytes:
    return f"{digest_of(content)}\n".encode()


def _without_digest(copy: bytes) -> bytes:
    content = copy.partition(b"\n")[2]
    if not copy.startswith(_digest_line(content)):
        raise ValueError("it does not match its digest")
    return content
