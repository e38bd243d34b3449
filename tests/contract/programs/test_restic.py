"""restic's cache, and its errors."""

import os
import time
from pathlib import Path

import pytest

from shoal.common.backup import restic_cache
from shoal.common.backup.restic import Restic, ResticError
from shoal.common.backup.restic_cache import prepare_cache, trim_cache
from shoal.model.errors import FailedPrecondition
from tests.tools import tool


def test_cache_loses_its_least_recently_used_files(tmp_path: Path) -> None:
    cache = Path(prepare_cache(tmp_path)["RESTIC_CACHE_DIR"], "repository")
    cache.mkdir()
    for name, used_at in (("version", 0), ("a" * 64, 2), ("b" * 64, 1), ("c" * 64, 3)):
        (cache / name).write_bytes(os.urandom(1 << 20))
        os.utime(cache / name, (used_at, 0))
    trim_cache(tmp_path, time.time_ns(), 5 << 19)
    assert sorted(path.name[0] for path in cache.iterdir()) == ["a", "c", "v"]


def test_trim_reads_only_the_caches_that_were_opened(tmp_path: Path, monkeypatch) -> None:
    root = Path(prepare_cache(tmp_path)["RESTIC_CACHE_DIR"])
    for name, opened_at in (("idle", 100), ("of another daemon", 100), ("running", 200)):
        (root / name / "data").mkdir(parents=True)
        (root / name / "data" / ("a" * 64)).write_bytes(os.urandom(1 << 20))
        os.utime(root / name, (0, opened_at))
    trim_cache(tmp_path, 200 * 10**9, 7 << 19)
    read, cached_files = set(), restic_cache._cached_files

    def noting(folder):
        read.add(Path(folder).name)
        return cached_files(folder)

    monkeypatch.setattr(restic_cache, "_cached_files", noting)
    os.utime(root / "of another daemon", (0, 150))
    trim_cache(tmp_path, 200 * 10**9, 7 << 19)
    assert read == {"of another daemon", "running", "data"}
    (root / "running/data" / ("b" * 64)).write_bytes(os.urandom(1 << 20))
    trim_cache(tmp_path, 200 * 10**9, 7 << 19)
    assert len(list(root.glob("*/data/*"))) == 3


@pytest.mark.slow
async def test_restic_stamps_the_cache_that_it_opens(tmp_path: Path) -> None:
    tool("restic")
    restic = Restic(str(tmp_path / "repository"), "key", tmp_path)
    await restic.run("init")
    await restic.snapshots()
    (cache,) = (path for path in (tmp_path / "restic/cache").iterdir() if path.is_dir())
    os.utime(cache, (0, 0))
    await restic.snapshots()
    assert cache.stat().st_mtime > 0


async def test_missing_restic_is_named_with_its_package(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(FailedPrecondition, match="apt-get install restic"):
        await Restic(str(tmp_path), "key", tmp_path).run("version")


async def test_error_has_the_exit_status_and_the_message_of_restic(tmp_path: Path) -> None:
    tool("restic")
    with pytest.raises(ResticError, match=r"restic snapshots failed: .*config") as raised:
        await Restic(str(tmp_path / "none"), "key", tmp_path).snapshots()
    assert raised.value.status > 0
    assert "\n" not in str(raised.value)


@pytest.mark.slow
async def test_error_of_a_json_command_is_a_plain_sentence(tmp_path: Path) -> None:
    await Restic(str(tmp_path / "repository"), "key", tmp_path).run("init")
    with pytest.raises(ResticError) as raised:
        await Restic(str(tmp_path / "repository"), "other", tmp_path).snapshots()
    assert str(raised.value) == "restic snapshots failed: wrong password or no key found"
