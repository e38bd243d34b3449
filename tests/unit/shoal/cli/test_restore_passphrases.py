"""Which passphrase `shoal restore` has the host store, after a change of the schedule's."""

import argparse
import asyncio
import os
import threading
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from shoal.cli.backup import files, passphrases, restore
from shoal.model.backups.recreation import Origin
from shoal.model.errors import InvalidArgument
from tests.unit.shoal.cli.test_create_from_backup import EARLIER, NAME, NEWER, backup_file

pytestmark = pytest.mark.slow


class Sent(Exception):
    """Ends the command at its request."""


@pytest.fixture
def place(tmp_path, monkeypatch):
    (tmp_path / NAME).write_bytes(backup_file("secret"))
    (tmp_path / NEWER).write_bytes(backup_file("current"))
    monkeypatch.delenv(files.PASSPHRASE, raising=False)
    monkeypatch.delenv(passphrases.OLD_PASSPHRASE, raising=False)
    monkeypatch.setattr(passphrases, "has_terminal", lambda: True)
    return tmp_path


def stored(*words, typed: str = "") -> str | None:
    """Return the passphrase that is sent; None for a request that every version takes."""
    parser, client = argparse.ArgumentParser(), Mock(call=AsyncMock(side_effect=Sent))
    restore.add_arguments(parser)
    arguments = parser.parse_args(list(map(str, words)))
    arguments.passphrase = typed or files.ask_passphrase(is_new=False)
    with pytest.raises(Sent):
        asyncio.run(restore._restore(client, arguments))
    body, query = (client.call.call_args.kwargs[key] for key in ("body", "query"))
    line, _, body = body.partition(b"\n") if "origin" in query else (b"", b"", body)
    assert body.startswith(b"\x1f\x8b")
    return msgspec.json.decode(line, type=Origin).passphrase if line else None


def test_earlier_time_gets_the_current_passphrase(place, monkeypatch):
    monkeypatch.setenv(files.PASSPHRASE, "current")
    monkeypatch.setenv(passphrases.OLD_PASSPHRASE, "secret")
    assert stored(place, *EARLIER) == "current"
    assert stored(place) is None


@pytest.mark.parametrize(("typed", "other"), [("secret", "current"), ("current", "secret")])
def test_other_passphrase_is_asked_for(place, monkeypatch, typed, other):
    monkeypatch.setattr(passphrases, "read_secret", lambda _: other)
    assert stored(place / NAME, typed=typed) == "current"


def test_script_with_the_files_passphrase_goes_on_and_is_warned(place, monkeypatch, capsys):
    monkeypatch.setenv(files.PASSPHRASE, "secret")
    assert stored(place, *EARLIER) is None
    assert "--update-passphrase" in capsys.readouterr().err
    monkeypatch.setenv(files.PASSPHRASE, "wrong")
    with pytest.raises(InvalidArgument, match="wrong passphrase"):
        stored(place, *EARLIER)


def test_pipe_is_read_once(place, monkeypatch):
    monkeypatch.setenv(files.PASSPHRASE, "secret")
    monkeypatch.setenv(passphrases.OLD_PASSPHRASE, "older")
    os.mkfifo(pipe := place / "pipe")
    writer = threading.Thread(target=pipe.write_bytes, args=[backup_file("secret")])
    writer.start()
    assert stored(pipe) is None
    writer.join()
