"""A backup's pause always ends, and never reaches a member of a cluster."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from agent.backups import backup, pauses
from shoal.model.errors import Unavailable
from shoal.model.volumes.snapshot_content import MEMBER_OF, SnapshotContent


async def test_cancelled_pause_ends_although_the_first_unpause_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(pauses, "_RETRY_SECONDS", 0)
    monkeypatch.setattr(pauses, "check_running", Mock())
    engine = Mock(run_directory=tmp_path, lifecycle=AsyncMock())
    engine.lifecycle.unpause.side_effect = [Unavailable("runc hangs"), None]
    with pytest.raises(asyncio.CancelledError):
        async with pauses.paused(engine, lambda: [Mock(id="c")]):
            raise asyncio.CancelledError
    await pauses.resume_left_over(engine)
    assert engine.lifecycle.unpause.await_count == 2


async def test_member_of_a_cluster_is_not_paused(monkeypatch):
    monkeypatch.setattr(backup, "plain_volume", lambda *_: Mock(mountpoint="/v"))
    job = backup.VolumeBackup(engine := Mock(), Mock(), Mock(tags={MEMBER_OF: "db"}), Mock())
    job._doubts = [""]
    assert await job._save_instant_copy(SnapshotContent()) is None
    assert not engine.mock_calls
