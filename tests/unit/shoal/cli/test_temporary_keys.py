"""S3 keys with `AWS_SESSION_TOKEN` are accepted, with a warning if the cluster keeps them."""

import argparse
import asyncio

import pytest

from shoal.cli.__main__ import main
from shoal.cli.backup import command, files, schedule_change
from shoal.model.api.schedule_changes import ChangedSchedule
from shoal.model.cluster_backups import BackupStatus

PLACE, WARNING = "s3://backups/shoal", "warning: AWS_SESSION_TOKEN is set"


@pytest.fixture(autouse=True)
def keys(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", files.PASSPHRASE):
        monkeypatch.setenv(name, "key")
    monkeypatch.setenv("AWS_SESSION_TOKEN", "expiring")


class Manager:
    async def call(self, *_: object, **__: object) -> ChangedSchedule:
        return ChangedSchedule(status=BackupStatus(), losses=())


@pytest.mark.parametrize(
    ("place", "token", "sent"),
    [(PLACE, "expiring", "expiring"), (PLACE, "", ""), ("/b", "t", "")],
)
def test_schedule_warns_and_still_sends_the_token(
    place: str, token: str, sent: str, monkeypatch: pytest.MonkeyPatch, capsys
) -> None:
    monkeypatch.setenv("AWS_SESSION_TOKEN", token)
    command.add_arguments(parser := argparse.ArgumentParser())
    arguments = parser.parse_args(["schedule", "@daily", "--to", place])
    arguments.passphrase = "secret"
    change = asyncio.run(schedule_change.confirmed_change(Manager(), arguments))
    said = capsys.readouterr().err
    assert (change.credentials.session_token, WARNING in said) == (sent, bool(sent))
    assert "expiring" not in said


@pytest.mark.parametrize(
    ("words", "is_stored"),
    [
        ("restore", True),
        ("restore --deploy", True),
        ("restore --dry-run", False),
        ("backups", False),
    ],
)
def test_only_a_restore_from_a_named_place_warns(
    words: str, is_stored: bool, tmp_path, capsys
) -> None:
    main(["app", *words.split(), "shop", "--from", PLACE, "-H", f"unix://{tmp_path}/none"])
    said = capsys.readouterr().err
    assert f"{tmp_path}/none" in said, "the command goes on to the cluster"
    assert (WARNING in said) == is_stored
