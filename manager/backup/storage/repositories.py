"""The restic repositories at a destination: `volumes/NAME` for each volume.

`apps/CLUSTER` has the images and definitions of a cluster's apps. No node gets access to it.

They are found and opened with the destination and its credentials alone, without the store.
"""

import unicodedata
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from manager.backup.storage import marks
from manager.backup.storage.image_repository import ImageRepository
from manager.backup.storage.places import OpenStorage
from manager.backup.storage.repository import Repository, WrongPassphrase
from manager.backup.storage.repository_files import (
    APPS,
    CONFIG,
    VOLUME_NAME,
    VOLUMES,
    RepositoryFiles,
)
from shoal.common.backup.file_names import prefix_of, short_id
from shoal.common.backup.storage import Storage, open_storage
from shoal.common.clock import Clock
from shoal.model.cluster_backups import Credentials, Destination, is_s3_url
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.stored_causes import Why

MARK = f"{VOLUMES}.shoal-id"
_PASSPHRASE_TRIALS = 3
_MAX_PASSPHRASE_BYTES = 64 << 10


@asynccontextmanager
async def open_repositories(
    destination: Destination,
    credentials: Credentials,
    state: Path,
    clock: Clock,
    mark: str = "",
    *,
    cluster: str = "",
    opener: OpenStorage = open_storage,
) -> AsyncIterator[Repositories]:
    """Open a destination. `state` is this host's state directory.

    `mark` is what `Repositories.mark` has returned earlier. A destination without it is
    refused, because backups there would start a second history. `cluster` is the ID of
    the cluster whose repository of apps is used.
    """
    passphrase = _normalized(credentials.passphrase)
    async with opener(destination, credentials, clock) as storage:
        repositories = Repositories(storage, destination.location, passphrase, state, cluster)
        if mark:
            await repositories.check_mark(mark)
        yield repositories


def _normalized(passphrase: str) -> str:
    """Return a passphrase in NFC, as for backup files, if restic's environment can hold it."""
    if not 0 < len(passphrase.encode()) <= _MAX_PASSPHRASE_BYTES or "\0" in passphrase:
        raise InvalidArgument(
            f"a passphrase has 1 to {_MAX_PASSPHRASE_BYTES} bytes, and no NUL character",
            field="Passphrase",
        )
    return unicodedata.normalize("NFC", passphrase)


class Repositories:
    """The repositories at one destination."""

    def __init__(
        self, storage: Storage, location: str, passphrase: str, state: Path, cluster: str = ""
    ) -> None:
        self._storage = storage
        self._location = location.rstrip("/")
        self._passphrase = passphrase
        self._state = state
        self._cluster = short_id(cluster)

    async def mark(self) -> str:
        """Return the random ID of this destination; write one if it has none."""
        return await marks.ensure_mark(self._storage, MARK)

    async def check_mark(self, expected: str) -> None:
        if (found := await marks.read_mark(self._storage, MARK)) == expected:
            return
        problem = "is of another destination" if found else "is missing"
        advice = (
            "check the bucket, and that no lifecycle rule deletes its files"
            if is_s3_url(self._location)
            else "mount the same directory on every manager, or use S3"
        )
        detail = f"({MARK} {problem}): {advice}. {marks.how_to_accept(self._location)}"
        raise FailedPrecondition(Why.OTHER_DESTINATION(self._location, detail).text)

    async def folders(self) -> list[str]:
        """Return the volumes that have a folder, sorted, with a single request."""
        return sorted(filter(VOLUME_NAME.fullmatch, await self._storage.folders(VOLUMES)))

    async def volumes(self) -> list[str]:
        """Return the volumes that have a repository, sorted."""
        return [
            name
            for name in await self.folders()
            if await RepositoryFiles(self._storage, name).size(CONFIG) is not None
        ]

    async def check_passphrase(self) -> None:
        """Raise `WrongPassphrase` if there are repositories, and it opens none of the first."""
        refusals: list[WrongPassphrase] = []
        for volume in (await self.volumes())[:_PASSPHRASE_TRIALS]:
            try:
                await self._repository(volume).check_passphrase()
            except WrongPassphrase as error:
                refusals.append(error)
            else:
                return
        if refusals:
            raise refusals[0]

    async def add_passphrase(self, old: str) -> None:
        """Make the passphrase open every repository that `old` opens."""
        for files in await self._all():
            if not await self._of_files(files).opens():
                earlier = self._of_files(files, _normalized(old))
                if await earlier.opens():
                    await earlier.add_key(self._passphrase)

    async def remove_passphrase(self, old: str) -> None:
        """Delete the keys of `old` from every repository that the passphrase opens."""
        for files in await self._all() if _normalized(old) != self._passphrase else ():
            if await self._of_files(files).opens():
                with suppress(WrongPassphrase):  # it has no such key
                    await self._of_files(files, _normalized(old)).delete_own_key()

    async def open(self, volume: str) -> Repository:
        repository = self._repository(volume)
        if not await repository.exists():
            raise NotFound(f"{self._location} has no backup of volume {volume}")
        return repository

    async def open_or_create(self, volume: str) -> Repository:
        repository = self._repository(volume)
        await repository.create_if_missing()
        return repository

    async def clusters(self) -> list[str]:
        """Return the short IDs of the clusters that have a folder of apps, sorted."""
        return sorted(filter(VOLUME_NAME.fullmatch, await self._storage.folders(APPS)))

    def images(self, cluster: str = "") -> ImageRepository:
        """Return the apps of this or another cluster. The first one creates the repository."""
        files = RepositoryFiles(self._storage, cluster or self._cluster, APPS)
        prefix = prefix_of(cluster or self._cluster)
        return ImageRepository(self._of_files(files), self._storage, files.folder, prefix)

    async def _all(self) -> list[RepositoryFiles]:
        """Return the repositories of volumes, and that of the cluster's apps."""
        found = [RepositoryFiles(self._storage, volume) for volume in await self.volumes()]
        if self._cluster:
            apps = RepositoryFiles(self._storage, self._cluster, APPS)
            if await apps.size(CONFIG) is not None:
                found.append(apps)
        return found

    def _repository(self, volume: str) -> Repository:
        return self._of_files(RepositoryFiles(self._storage, volume))

    def _of_files(self, files: RepositoryFiles, passphrase: str = "") -> Repository:
        location = f"{self._location}/{files.folder}"
        return Repository(files, location, passphrase or self._passphrase, self._state)
