"""Reads the `PG_VERSION` files of a snapshot. It writes nothing, since the disk may be full."""

from pathlib import PurePosixPath

from agent.backups.files.listing import listed_files
from agent.volumes.postgres_versions import (
    MAX_DEPTH,
    MAX_ENTRIES,
    MAX_VERSION_BYTES,
    VERSION_FILE,
    version_in,
)
from shoal.common.backup.restic import Restic
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

_ROOT = PurePosixPath("/", FILES_DIRECTORY)


async def saved_postgres_versions(restic: Restic, snapshot: str) -> dict[str, str]:
    """Return what `postgres_versions` would find in the volume after its restore."""
    found = {}
    for directory, size in await _data_directories(restic, snapshot):
        if size <= MAX_VERSION_BYTES:
            path = str(_ROOT.joinpath(*directory, VERSION_FILE))
            if version := version_in(await restic.run("dump", "--quiet", "--", snapshot, path)):
                found["/".join(directory)] = version
    return found


async def _data_directories(restic: Restic, snapshot: str) -> list[tuple[tuple[str, ...], int]]:
    """Return the outermost directories that have a `PG_VERSION`, each with that file's size."""
    sizes = {}
    async with listed_files(restic, snapshot) as files:
        async for file in files:
            is_version = file.path.endswith(f"/{VERSION_FILE}")
            if is_version and file.has_exact_path and file.path.isprintable():
                parent = PurePosixPath(file.path).parent
                if parent.is_relative_to(_ROOT):
                    sizes[parent.relative_to(_ROOT).parts] = file.size
    outermost = (
        directory
        for directory in sorted(sizes, key=len)
        if len(directory) <= MAX_DEPTH
        and not any(directory[:depth] in sizes for depth in range(len(directory)))
    )
    return [(directory, sizes[directory]) for directory in outermost][:MAX_ENTRIES]
