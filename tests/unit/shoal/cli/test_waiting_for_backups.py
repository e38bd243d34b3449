"""A command that backs up an app waits for the files that follow its dump."""

from types import SimpleNamespace

import pytest

from shoal.cli.backup.volume_status import wait_for_backups
from shoal.model.api.volume_backups import BackupState, VolumeBackup, VolumeBackupStatus
from tests.builders import at


def status(*busy: str) -> VolumeBackupStatus:
    volumes = (
        VolumeBackup(
            app="shop",
            volume=method,
            node="n",
            state=BackupState.OK,
            method=method,
            is_busy=method in busy,
        )
        for method in ("dump", "files")
    )
    return VolumeBackupStatus(now=at(0), volumes=tuple(volumes))


@pytest.mark.looptime
async def test_command_waits_for_files_that_are_read_again_after_a_dump() -> None:
    answers = iter((status("dump"), status("files"), status("files"), status()))

    async def get(*_: object) -> VolumeBackupStatus:
        return next(answers)

    assert await wait_for_backups(SimpleNamespace(get=get), "") == status()
