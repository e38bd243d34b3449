"""`shoal app test-restore`."""

import argparse
import sys

from shoal.cli.apps.progress.cluster_copies import showing_copies
from shoal.cli.backup.app_backups import add_parser, add_volume_argument, named_app
from shoal.cli.backup.volume_status import STATUS_COMMAND, duration_text
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.subcommands import Subcommands, set_action
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import APP_BACKUP_STATUS, APP_RESTORE_TEST
from shoal.model.api.volume_backups import (
    BackupState,
    RestoreTest,
    RestoreTestRequest,
    RestoreTestResult,
    VolumeBackup,
    VolumeBackupStatus,
    is_same_volume,
)
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import counted, first_names


def add_commands(commands: Subcommands) -> None:
    meaning = "restore an app's newest backups into scratch volumes, and check them"
    parser = add_parser(commands, "test-restore", meaning)
    set_action(parser, _test)
    add_volume_argument(parser)


async def _test(client: Client, arguments: argparse.Namespace) -> int:
    app = await named_app(client, arguments)
    request = RestoreTestRequest(volumes=tuple(arguments.volumes))
    await client.send("POST", APP_RESTORE_TEST.path(app=app), body=request)
    async with showing_copies(client, app):
        volumes = await _wait(client, app, request)
    for volume in volumes:
        print(printable(f"{volume.volume} on {volume.node}: {_result(volume)}"))
    sys.stdout.flush()
    if not volumes:
        raise FailedPrecondition(f"app {app} no longer has a volume to test")
    if bad := sum(_of(volume).result != RestoreTestResult.PASSED for volume in volumes):
        raise FailedPrecondition(
            f"{bad} of {counted(len(volumes), 'volume')} did not pass a restore test"
        )
    return 0


async def _wait(client: Client, app: str, request: RestoreTestRequest) -> list[VolumeBackup]:
    def matters(volume: VolumeBackup) -> bool:
        named = (is_same_volume(text, app, volume.volume) for text in request.volumes)
        return volume.state is not BackupState.EXCLUDED and (not request.volumes or any(named))

    path, follower = APP_BACKUP_STATUS.path(app=app), Follower(STATUS_COMMAND)
    while True:
        status = await follower.poll(client.get, path, VolumeBackupStatus)
        volumes = list(filter(matters, status.volumes))
        if not (busy := sorted({v.volume for v in volumes if _of(v).is_requested})):
            return volumes
        follower.remind(
            f"Still testing {first_names(busy, 5)}; this goes on if you press Ctrl-C"
        )


def _of(volume: VolumeBackup) -> RestoreTest:
    return volume.restore_test or RestoreTest(message=volume.message)


def _result(volume: VolumeBackup) -> str:
    test = _of(volume)
    if test.result == RestoreTestResult.PASSED:
        return f"passed in {duration_text(test.seconds)}: {test.message}"
    word = "failed" if test.result == RestoreTestResult.FAILED else "not tested"
    return f"{word}: {test.message}"
