"""What `shoal cluster create --from` reads and refuses before it contacts a host."""

import argparse
import asyncio
import gzip
import subprocess
from functools import cache

import msgspec
import pytest

from shoal.cli.backup import files, passphrases, places
from shoal.cli.cluster import from_backup
from shoal.common.backup.encryption import encrypt
from shoal.model.errors import ClusterError, InvalidArgument, NotFound
from tests.tools import tool

NAME, OTHER = (f"shoal-{letter * 12}-20200101T030000Z.backup" for letter in "ab")
RECORDS = {
    "shoal/cluster": {"id": "a" * 25},
    "shoal/network/n": {"id": "n", "pools": [{"subnet": "10.31.0.0/16"}]},
}


@cache
def backup_file(passphrase: str) -> bytes:
    encode = msgspec.json.encode
    lines = [{"format": 1}, *({"key": k, "value": encode(v)} for k, v in RECORDS.items())]

    async def snapshot():
        yield gzip.compress(b"".join(encode(line) + b"\n" for line in lines))

    async def encrypted():
        return b"".join([chunk async for chunk in encrypt(snapshot(), passphrase)])

    return asyncio.run(encrypted())


@pytest.fixture
def place(tmp_path, monkeypatch):
    monkeypatch.setenv(files.PASSPHRASE, "secret")
    (tmp_path / NAME).write_bytes(backup_file("secret"))
    (tmp_path / "volumes/rows").mkdir(parents=True)
    return tmp_path


def read(*words) -> from_backup.Backup:
    parser = argparse.ArgumentParser()
    from_backup.add_arguments(parser)
    arguments = parser.parse_args(list(map(str, words)))
    from_backup.prepare(arguments)
    return asyncio.run(from_backup.read_backup(arguments))


@pytest.mark.slow
def test_scheduled_file_gives_its_place_and_the_time_is_for_the_volumes(place):
    backup = read("--from", place / NAME, "--at", "2020-01-02 03:00 UTC")
    assert (backup.facts.cluster_id, backup.facts.subnets) == ("a" * 25, ("10.31.0.0/16",))
    assert backup.origin.source.destination.location == str(place)
    assert backup.origin.source.credentials.passphrase == "secret"
    assert backup.origin.at.day == 2


def test_file_taken_by_hand_keeps_the_place_and_passphrase_of_its_schedule(place):
    assert read("--from", (place / NAME).rename(place / "by-hand")).origin.source is None


def test_user_chooses_among_clusters_on_a_terminal(place, monkeypatch):
    async def ask(lines, _prompt):
        assert len(lines) == 3
        return "aa"

    (place / OTHER).touch()
    monkeypatch.setattr(places, "has_terminal", lambda: False)
    with pytest.raises(InvalidArgument, match="--cluster-id"):
        read("--from", place)
    monkeypatch.setattr(places, "has_terminal", lambda: True)
    monkeypatch.setattr(places, "ask", ask)
    backup = read("--from", place, "--host-dir", "/mnt/backups")
    assert backup.file == str(place / NAME)
    assert backup.origin.source.destination.location == "/mnt/backups"


def test_unusable_flags_and_passphrase_are_refused(place, monkeypatch):
    with pytest.raises(InvalidArgument, match="--take-over needs --from"):
        read("--take-over")
    with pytest.raises(InvalidArgument, match="absolute path"):
        read("--from", place, "--host-dir", "backups")
    with pytest.raises(NotFound, match="--host-dir"):
        read("--from", place / "missing")
    monkeypatch.setenv(files.PASSPHRASE, "wrong")
    with pytest.raises(ClusterError, match="passphrase"):
        read("--from", place)


@pytest.mark.parametrize("token", ["expiring", ""])
def test_temporary_keys_for_the_new_schedule_cause_a_warning(place, monkeypatch, capsys, token):
    def with_token(*given):
        destination, credentials = access_to(*given)
        return destination, msgspec.structs.replace(credentials, session_token=token)

    access_to = files.access_to
    monkeypatch.setattr(files, "access_to", with_token)
    assert read("--from", place).origin.source.credentials.session_token == token
    assert ("AWS_SESSION_TOKEN" in capsys.readouterr().err) == bool(token)


NEWER = NAME.replace("20200101", "20200201")
EARLIER = "--at", "2020-01-15"


@pytest.fixture
def changed(place):
    """A place whose schedule has got the passphrase `current` after its first backup."""
    (place / NEWER).write_bytes(backup_file("current"))
    return place


@pytest.mark.slow
def test_file_from_the_future_does_not_tell_the_current_passphrase(
    changed, monkeypatch, capsys
):
    (changed / NAME).rename(changed / NAME.replace("2020", "2999"))
    monkeypatch.setenv(files.PASSPHRASE, "current")
    backup = read("--from", changed / NEWER)
    assert backup.origin.source.credentials.passphrase == "current"
    assert not capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(("given", "old"), [("current", "secret"), ("secret", "current")])
def test_earlier_time_is_read_with_both_passphrases(changed, monkeypatch, given, old):
    monkeypatch.setenv(files.PASSPHRASE, given)
    monkeypatch.setenv(passphrases.OLD_PASSPHRASE, old)
    backup = read("--from", changed, *EARLIER)
    assert backup.file == str(changed / NAME)
    assert backup.origin.source.credentials.passphrase == "current"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("given", "other", "asked"),
    [("current", "secret", "earlier passphrase"), ("secret", "current", "current passphrase")],
)
def test_other_passphrase_is_asked_for_and_checked(changed, monkeypatch, given, other, asked):
    monkeypatch.setenv(files.PASSPHRASE, given)
    monkeypatch.setattr(passphrases, "has_terminal", lambda: False)
    with pytest.raises(InvalidArgument, match=f"{asked}. Set .*{passphrases.OLD_PASSPHRASE}"):
        read("--from", changed, *EARLIER)
    monkeypatch.setattr(passphrases, "has_terminal", lambda: True)
    monkeypatch.setattr(passphrases, "read_secret", {asked: "mistyped"}.get)
    with pytest.raises(InvalidArgument, match=f"not the {asked}"):
        read("--from", changed, *EARLIER)
    monkeypatch.setattr(passphrases, "read_secret", {asked: other}.get)
    assert read("--from", changed, *EARLIER).origin.source.credentials.passphrase == "current"


@pytest.mark.slow
@pytest.mark.parametrize("is_revoked", [False, True])
def test_old_passphrase_is_enough_while_it_opens_the_repository(changed, capsys, is_revoked):
    """The newest file may have the passphrase of an intruder, or of a mistake."""
    repository = changed / "apps" / ("a" * 12)
    subprocess.run(
        [tool("restic"), "init", "--quiet", "--no-cache", "--repo", repository],
        env={"RESTIC_PASSWORD": "current" if is_revoked else "secret"},
        check=True,
        capture_output=True,
    )
    (repository / "keys" / ("0" * 64)).write_text("damaged")
    if is_revoked:
        with pytest.raises(InvalidArgument, match="current passphrase"):
            read("--from", changed, *EARLIER)
    else:
        assert (
            read("--from", changed, *EARLIER).origin.source.credentials.passphrase == "secret"
        )
        assert "does not open the newest backup" in capsys.readouterr().err


@pytest.mark.slow
def test_schedule_without_repositories_gets_the_current_passphrase_too(changed, monkeypatch):
    (changed / "volumes/rows").rmdir()
    monkeypatch.setenv(files.PASSPHRASE, "current")
    monkeypatch.setenv(passphrases.OLD_PASSPHRASE, "secret")
    origin = read("--from", changed, *EARLIER).origin
    assert (origin.source, origin.passphrase) == (None, "current")


@pytest.mark.slow
def test_earlier_passphrase_is_asked_for_if_the_later_files_are_gone(place, monkeypatch):
    subprocess.run(
        [tool("restic"), "init", "--quiet", "--no-cache", "--repo", place / "volumes/rows"],
        env={"RESTIC_PASSWORD": "current"},
        check=True,
        capture_output=True,
    )
    monkeypatch.setenv(files.PASSPHRASE, "current")
    monkeypatch.setattr(passphrases, "has_terminal", lambda: True)
    monkeypatch.setattr(passphrases, "read_secret", {"earlier passphrase": "secret"}.get)
    assert read("--from", place).origin.source.credentials.passphrase == "current"


@pytest.mark.slow
def test_unrevoked_old_passphrase_does_not_replace_the_current_one(changed, monkeypatch):
    async def has_both_keys(_storage, _folder, passphrase):
        return passphrase in ("current", "secret")

    monkeypatch.setattr(passphrases, "opens_repository", has_both_keys)
    monkeypatch.setenv(files.PASSPHRASE, "current")
    monkeypatch.setenv(passphrases.OLD_PASSPHRASE, "secret")
    assert read("--from", changed).origin.source.credentials.passphrase == "current"
