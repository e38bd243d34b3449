"""`shoal app backup-files`, with a substitute for the manager."""

import argparse
from contextlib import asynccontextmanager

import msgspec

from shoal.cli.cp import backup_listing
from shoal.model.api.backup_files import BackupFile, BackupListing
from tests.unit.shoal.cli.test_cp_from_backup import SAVED

NAMES = (" a", "b ", "c d")


class Manager:
    """Sends one entry on each page."""

    @asynccontextmanager
    async def stream(self, method, route, query):
        async def chunks():
            for place in range(len(NAMES)):
                files = (BackupFile(name=NAMES[place], kind="file"),)
                total = min(place + 2, len(NAMES))
                page = BackupListing(origin=SAVED, path="/", files=files, total=total)
                yield msgspec.json.encode(page) + b"\n"

        yield chunks()


async def test_all_names_are_listed_with_their_spaces(capsys):
    arguments = argparse.Namespace(
        source=("shop/up", "/"), backup=None, at=None, json=False, app=None
    )
    await backup_listing._list(Manager(), arguments)
    header, *rows = capsys.readouterr().out.splitlines()
    assert [row[header.index("NAME") :] for row in rows] == ["' a'", "'b '", "c d"]
