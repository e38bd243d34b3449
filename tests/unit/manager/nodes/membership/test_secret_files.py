"""Autolock on disk: the data key is stored as the cluster requires, and never lost."""

import stat
from pathlib import Path

import pytest

from manager.nodes.membership.secret_files import ManagerFiles
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import is_locked, remove_unlocked_key
from shoal.common.pki.unlock_key import format_unlock_key, parse_unlock_key
from shoal.model.errors import InvalidArgument, NotFound, Unauthenticated, Unavailable

KEY = b"d" * 32
FIRST, SECOND = (format_unlock_key(bytes([n]) * 32) for n in (1, 2))


@pytest.fixture
def config(tmp_path: Path) -> HostConfig:
    (tmp_path / "run").mkdir()
    return HostConfig(state=str(tmp_path / "state"), run=str(tmp_path / "run"))


def texts(directory: Path) -> bytes:
    return b"".join(file.read_bytes() for file in directory.rglob("*") if file.is_file())


def test_locked_data_key_is_encrypted_on_disk_and_needs_unlock_key(
    config: HostConfig,
) -> None:
    files = ManagerFiles(config)
    files.save_data_key(KEY)
    files.apply_autolock(KEY, FIRST)
    assert KEY not in texts(Path(config.state))
    assert files.data_key() == KEY
    assert not is_locked(config)
    remove_unlocked_key(config)
    assert is_locked(config)
    with pytest.raises(Unavailable, match="docker swarm unlock"):
        files.data_key()
    with pytest.raises(Unauthenticated, match="invalid key provided"):
        files.unlock(SECOND)
    assert is_locked(config)
    files.unlock(FIRST)
    assert files.data_key() == KEY
    assert not is_locked(config)
    for file in (Path(config.run) / "data.key", config.manager_secrets / "data.key.sealed"):
        assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_rotation_revokes_old_key_and_disabling_stores_plain_key(
    config: HostConfig,
) -> None:
    files = ManagerFiles(config)
    files.save_data_key(KEY)
    files.apply_autolock(KEY, FIRST)
    files.apply_autolock(KEY, SECOND)
    remove_unlocked_key(config)
    with pytest.raises(Unauthenticated):
        files.unlock(FIRST)
    files.unlock(SECOND)
    files.apply_autolock(KEY, "")
    remove_unlocked_key(config)
    assert not is_locked(config)
    assert files.data_key() == KEY
    assert {file.name for file in config.manager_secrets.iterdir()} == {
        "data.key",
        "data.key.spare",
    }


def test_unchanged_autolock_does_not_rewrite_files(config: HostConfig) -> None:
    files = ManagerFiles(config)
    files.save_data_key(KEY)
    files.apply_autolock(KEY, FIRST)
    before = texts(Path(config.state))
    files.apply_autolock(KEY, FIRST)
    assert texts(Path(config.state)) == before


def test_missing_data_key_advises_joining_again(config: HostConfig) -> None:
    with pytest.raises(NotFound, match="join again"):
        ManagerFiles(config).data_key()
    assert not is_locked(config)


@pytest.mark.parametrize("text", ["", "x", "SWMKEY-1-", f"{FIRST}AA", FIRST[9:], "SWMKEY-1-é"])
def test_malformed_unlock_key_is_rejected_with_field_name(text: str) -> None:
    with pytest.raises(InvalidArgument, match="SWMKEY-1- followed by 43") as refusal:
        parse_unlock_key(text)
    assert refusal.value.field == "UnlockKey"
    assert parse_unlock_key(f" {FIRST}\n") == b"\1" * 32
