"""Finds the two passphrases that a recovery or a restore needs if the schedule's has changed.

A cluster backup keeps the passphrase that it was written with. The repositories of images and
volumes have only the current one, and that is the one which the cluster stores.
"""

import argparse
import os
import posixpath
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import aclosing

from shoal.cli.backup import files
from shoal.cli.backup.places import backups_among, newest_of
from shoal.cli.confirmation import has_terminal
from shoal.cli.secret_input import read_secret
from shoal.common.backup.encryption import opens_file
from shoal.common.backup.file_names import PREFIX, parse_name
from shoal.common.backup.restic_keys import opens_repository
from shoal.common.backup.storage import Storage, open_storage
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument

OLD_PASSPHRASE = "SHOAL_BACKUP_OLD_PASSPHRASE"  # noqa: S105 - the name of a variable
_VOLUMES_TRIED = 3
_BOTH = (
    f"Set {files.PASSPHRASE} to the current passphrase and {OLD_PASSPHRASE} to the earlier one,"
    " or run this on a terminal. No host was changed."
)


async def choose_passphrases(
    arguments: argparse.Namespace, *, needs_current: bool = True
) -> tuple[str, str]:
    """Return the passphrase of the chosen file, and the current one. Ask for a missing one.

    Without `needs_current`, a single passphrase that opens the file is enough, with a warning.
    """
    old = os.environ.get(OLD_PASSPHRASE, "").rstrip("\r\n")
    given = [files.checked_passphrase(one) for one in (arguments.passphrase, old) if one]
    place, name = posixpath.split(arguments.file)
    if len(given) == 1 and parse_name(name) is None:  # taken by hand
        return given[0], given[0]
    async with open_storage(*files.access_to(place, arguments), SystemClock()) as storage:
        backups = _Backups(storage, name, arguments.file)
        if (of_file := await _first(given, backups.opens_chosen)) is None:
            if await _first(given, backups.is_current) is None:
                raise InvalidArgument(f"wrong passphrase for {arguments.file}")
            why = f"{arguments.file} was written with an earlier passphrase"
            of_file = await _ask(why, "earlier passphrase", backups.opens_chosen)
        if not needs_current and given == [of_file]:
            try:
                if await _find_current(backups, given, of_file) is None:
                    _warn("this passphrase opens neither the newest backup nor a repository")
            except ClusterError as error:
                _warn(f"it is not known whether this passphrase is the current one: {error}")
            return of_file, of_file
        if (current := await _find_current(backups, given, of_file)) is None:
            why = (
                f"this passphrase opens {arguments.file}, but was replaced since. The images,"
                " the volumes and the cluster's next backups need the current passphrase"
            )
            current = await _ask(why, "current passphrase", backups.is_current)
        return of_file, current


async def _find_current(backups: _Backups, given: list[str], of_file: str) -> str | None:
    newest = await backups.newest()
    if newest == backups.name:  # a copy of one file says nothing about the place on the hosts
        if given == [of_file]:
            return of_file
        if not await backups.repositories():
            return given[0]
    # An unrevoked old passphrase opens the repositories too.
    # Accepting one lets a restore work after an intruder's or a mistaken change.
    if await backups.opens(newest, given[0]) and await backups.opens_repositories(given[0]):
        return given[0]
    others_first = sorted(dict.fromkeys((*given, of_file)), key=of_file.__eq__)
    current = await _first(others_first, backups.is_current)
    if current == of_file and not await backups.opens(newest, of_file):
        _warn(f"this passphrase does not open the newest backup, {newest}")
    return current


def _warn(fact: str) -> None:
    advice = (
        "If it was replaced, run `shoal backup schedule --update-passphrase` once this cluster"
        " makes the backups"
    )
    print(printable(f"warning: {fact}. {advice}"), file=sys.stderr)


class _Backups:
    """The backups at a place that belong to the cluster of the chosen file."""

    def __init__(self, storage: Storage, name: str, location: str) -> None:
        self._storage = storage
        self.name = name
        self._location = location
        self._cluster = parsed[0] if (parsed := parse_name(name)) else ""

    async def newest(self) -> str:
        """Return the name of the newest file; the chosen one, if it was taken by hand."""
        try:
            names = await self._storage.names(PREFIX) if self._cluster else []
        except FailedPrecondition:  # a key for one file may not be allowed to list
            return self.name
        own = [b for b in backups_among("", names) if b.cluster == self._cluster]
        return newest_of(own).location if own else self.name

    async def repositories(self) -> list[str]:
        """Return the cluster's repository of apps; without one, the first few of volumes."""
        try:
            if self._cluster in await self._storage.folders("apps/"):
                return [f"apps/{self._cluster}"]
            volumes = sorted(await self._storage.folders("volumes/"))
        except FailedPrecondition:  # as above
            return []
        return [f"volumes/{name}" for name in volumes[:_VOLUMES_TRIED]]

    async def opens(self, name: str, passphrase: str) -> bool:
        async with aclosing(self._storage.read(name)) as content:
            return await opens_file(content, passphrase)

    async def opens_chosen(self, passphrase: str) -> bool:
        async with aclosing(self._storage.read(self.name)) as content:
            return await opens_file(content, passphrase, self._location)

    async def is_current(self, passphrase: str) -> bool:
        """The newest file may be damaged, or have a passphrase that nobody has confirmed."""
        if await self.opens(await self.newest(), passphrase):
            return True
        return await self.opens_repositories(passphrase)

    async def opens_repositories(self, passphrase: str) -> bool:
        for folder in await self.repositories():
            if await opens_repository(self._storage, folder, passphrase):
                return True
        return False


async def _first(passphrases: list[str], fits: Callable[[str], Awaitable[bool]]) -> str | None:
    for passphrase in passphrases:
        if await fits(passphrase):
            return passphrase
    return None


async def _ask(why: str, what: str, fits: Callable[[str], Awaitable[bool]]) -> str:
    if not has_terminal():
        raise InvalidArgument(f"{why}. {_BOTH}")
    print(printable(f"Another passphrase is needed: {why}."), file=sys.stderr)
    # The event loop's handler would leave the prompt waiting after Ctrl-C.
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        answer = files.checked_passphrase(read_secret(what))
    finally:
        signal.signal(signal.SIGINT, handler)
    if not await fits(answer):
        raise InvalidArgument(f"that is not the {what}. No host was changed.")
    return answer
