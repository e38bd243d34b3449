"""Reads and writes the catalog file. Blocking: called in threads, one at a time."""

from collections.abc import Callable
from pathlib import Path

import structlog

from agent.disk.state_files import StateFiles
from agent.images.catalog import Catalog, decode_catalog, encode_catalog, with_inferred_origins
from shoal.common.linux.synced_files import replace_file

_log = structlog.get_logger(__name__)


class CatalogFile:
    """The file `catalog.json`, which is always replaced as a whole."""

    def __init__(self, path: Path, files: StateFiles) -> None:
        self._path = path
        self._files = files

    def read(self, has: Callable[[str], bool]) -> Catalog:
        """Load the catalog, dropping images without a manifest or configuration.

        Such entries remain if an image is removed on a full disk and the power then fails.
        """
        try:
            catalog = decode_catalog(self._files.read(self._path))
        except FileNotFoundError:
            return Catalog({})
        for record in tuple(catalog.records.values()):
            if not (has(record.id) and has(record.manifest)):
                _log.warning("image without manifest or configuration dropped", image=record.id)
                catalog = catalog.without(record.id)
        return Catalog(
            {key: with_inferred_origins(record) for key, record in catalog.records.items()}
        )

    def write(self, catalog: Catalog, *, frees: bool) -> None:
        """Replace the file.

        `frees`: the change frees disk space, so it is also accepted while the disk is full, and
        written later.
        """
        save = self._files.keep if frees else self._files.write
        save(self._path, encode_catalog(catalog), replace_file)
