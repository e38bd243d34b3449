"""The volume flags of `shoal backup schedule` leave its earlier forms as they were."""

import argparse
import asyncio

import pytest

from shoal.cli.backup import command, volume_schedule
from shoal.model.api.schedule_changes import RetentionChange, VolumeChange
from shoal.model.api.volume_backups import VolumeBackupStatus, VolumeSelection
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.retention import Retention
from tests.builders import at


class Manager:
    url = "ssh://m1"

    def __init__(self, selection: VolumeSelection | None) -> None:
        self._selection = selection

    async def get(self, *_: object) -> VolumeBackupStatus:
        return VolumeBackupStatus(now=at(0), selection=self._selection)


def parse(*words: str) -> argparse.Namespace:
    command.add_arguments(parser := argparse.ArgumentParser())
    return parser.parse_args(["schedule", *words])


def select(manager: Manager, *words: str) -> VolumeChange | None:
    arguments = parse(*words)
    volume_schedule.take_back_cron(arguments)
    return asyncio.run(volume_schedule.selection(manager, arguments))


def test_time_and_destination_are_required(capsys: pytest.CaptureFixture[str]) -> None:
    for words in ((), ("@daily", "--s3-region=eu")):
        arguments = parse(*words)
        with pytest.raises(SystemExit, match="2"):
            arguments.action(arguments)
        assert "are required" in capsys.readouterr().err


@pytest.mark.parametrize("cron", ["@hourly", "0 3 * * *"])
def test_time_after_volumes_is_no_app(cron: str) -> None:
    assert select(Manager(None), "--volumes", "a,b", cron, "--to=/b").apps == ("a", "b")


def test_each_flag_changes_only_its_part_of_the_selection() -> None:
    manager = Manager(VolumeSelection(apps=("shop",), retention=Retention(weekly=9)))
    assert select(manager, "@daily", "--to=/b") is None
    for words, apps, retention in (
        (("--volumes",), (), RetentionChange()),
        (("--retention", "Daily=1"), ("shop",), RetentionChange(daily=1)),
    ):
        change = select(manager, *words)
        assert (change.apps, change.retention) == (apps, retention)


@pytest.mark.parametrize(
    "words", [("--volumes", ""), ("--volumes", "a/b"), ("--retention=daily=1",)]
)
def test_unclear_selection_is_refused(words: tuple[str, ...]) -> None:
    with pytest.raises(InvalidArgument, match="--volumes"):
        select(Manager(None), *words)
