"""Storage backends for backup files: a directory, or a prefix in an S3 bucket."""

from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Protocol

from shoal.common.backup.directory import Directory
from shoal.common.backup.directory_process import directory_process
from shoal.common.clock import Clock
from shoal.model.cluster_backups import Credentials, Destination, is_s3_url


class Storage(Protocol):
    """Stores files by name; slashes separate folders. Methods raise only `ClusterError`."""

    async def write(self, name: str, content: AsyncIterable[bytes]) -> None:
        """Create or replace a file atomically."""
        ...

    def read(
        self, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes]:
        """Yield a file's content, or a part of it."""
        ...

    async def sizes(self, prefix: str) -> dict[str, int]:
        """Return the sizes of a file, or of all files below a `FOLDER/`, by their full names.

        The result is empty if there is no such file or folder.
        """
        ...

    async def folders(self, folder: str) -> list[str]:
        """Return the names of the folders directly in a `FOLDER/`, in any order."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """Return the names that begin with `prefix`, in any order."""
        ...

    async def delete(self, name: str) -> None: ...

    async def abort_abandoned(self, prefixes: Sequence[str]) -> None:
        """Abort the uploads of such names that began over a day ago. No listing shows them."""
        ...


@asynccontextmanager
async def open_storage(
    destination: Destination,
    credentials: Credentials,
    clock: Clock,
    expected_bytes: int | None = 0,
    *,
    in_daemon: bool = False,
) -> AsyncIterator[Storage]:
    """Open a backend. `expected_bytes` is an upper estimate of file size, or None.

    `in_daemon`: a child process accesses a directory, with a time limit for each call.
    """
    if not is_s3_url(destination.location):
        path = Path(destination.location)
        async with directory_process(path) if in_daemon else nullcontext() as process:
            yield Directory(path, process)
        return
    # Not at the top: their libraries take 0.1 s to load, and most commands open no storage.
    from shoal.common.backup import s3
    from shoal.common.outbound.http_client import http_session

    s3.check_settings(destination, credentials)
    async with http_session(s3.TIMEOUT, extra_roots=destination.ca) as session:
        yield s3.Bucket(session, destination, credentials, clock, s3.part_size(expected_bytes))
