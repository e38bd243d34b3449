"""A backup's pause always ends, and never reaches a member of a cluster."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from agent.backups import backup, pauses
from shoal.common.aio.concurrent import run_all
from shoal.model.errors import Conflict, FailedPrecondition, Unavailable
from shoal.model.volumes.snapshot_content import MEMBER_OF, SnapshotContent


async def test_cancelled_pause_ends_although_the_first_unpause_fails(tmp_path, monkeypatch):
    monkeypatch.setattr(pauses, "_RETRY_SECONDS", 0)
    monkeypatch.setattr(pauses, "check_running", Mock())
    engine = Mock(run_directory=tmp_path, lifecycle=AsyncMock())
    engine.lifecycle.unpause.side_effect = [Unavailable("runc hangs"), None]
    with pytest.raises(asyncio.CancelledError):
        async with pauses.paused(engine, lambda: [Mock(id="c", state=Mock(stop=None))]):
            raise asyncio.CancelledError
    await pauses.resume_left_over(engine)
    assert engine.lifecycle.unpause.await_count == 2


async def test_pauses_for_two_volumes_of_one_container_take_turns(tmp_path, monkeypatch):
    monkeypatch.setattr(pauses, "check_running", Mock())
    engine = Mock(run_directory=tmp_path, lifecycle=AsyncMock())
    container = Mock(id="c", state=Mock(status="paused", stop=None))

    async def copy() -> None:
        async with pauses.paused(engine, lambda: [container]):
            await asyncio.sleep(0.01)

    await run_all([copy(), copy()])
    assert [call[0] for call in engine.lifecycle.method_calls] == ["pause", "unpause"] * 2


async def test_member_of_a_cluster_is_not_paused(monkeypatch):
    monkeypatch.setattr(backup, "plain_volume", lambda *_: Mock(mountpoint="/v"))
    job = backup.VolumeBackup(
        engine := Mock(), Mock(), Mock(tags={MEMBER_OF: "db"}), Mock(), Mock()
    )
    job._doubts = [""]
    assert await job._save_instant_copy(SnapshotContent()) is None
    assert not engine.mock_calls


@pytest.mark.parametrize("has_exited", [False, True])
async def test_stop_during_the_pause_spoils_the_copy(tmp_path, monkeypatch, has_exited):
    """A stop resumes the processes, but the container's status stays `paused`."""
    monkeypatch.setattr(pauses, "check_running", Mock())
    engine = Mock(run_directory=tmp_path, lifecycle=AsyncMock())
    container = Mock(id="c", state=Mock(status="paused", stop=None))
    writers = Mock(side_effect=[[container], [] if has_exited else [container]])
    stopped = Mock(status="exited", stop=None) if has_exited else Mock(status="paused")
    with pytest.raises(Conflict, match="started or stopped"):
        async with pauses.paused(engine, writers):
            container.state = stopped


@pytest.mark.parametrize("is_retry", [False, True])
async def test_files_of_a_starting_task_are_saved_only_by_the_retry(monkeypatch, is_retry):
    monkeypatch.setattr(backup, "plain_volume", lambda *_: Mock(mountpoint="/v"))
    engine = Mock()
    monkeypatch.setattr(backup, "travelling_labels", AsyncMock(return_value={}))
    engine.find.return_value = Mock(
        health=Mock(status="starting"), record=Mock(stopped_by_hand=False)
    )
    job = backup.VolumeBackup(engine, Mock(), Mock(is_retry=is_retry), Mock(), Mock())
    job._survey, job._fall_back = AsyncMock(), AsyncMock()
    job._choose_dump = lambda _: Mock(is_optional=False)
    job._save_with_dump = AsyncMock(side_effect=backup._DumpFailed("refused"))
    with nullcontext() if is_retry else pytest.raises(FailedPrecondition, match="starting"):
        await job._save()
    assert job._fall_back.called == is_retry
