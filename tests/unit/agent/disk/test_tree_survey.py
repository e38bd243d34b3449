import os
import subprocess
import threading
from pathlib import Path

from agent.disk import tree_survey
from agent.disk.tree_survey import TreeSurvey
from shoal.common.clock import SystemClock
from shoal.common.linux.mountinfo import Mount
from shoal.model.api.usage import MEASURING
from tests.polling import until


def du(path: Path) -> int:
    return int(subprocess.check_output(["du", "-sxB1", path]).split()[0])


def tree(path: Path, files: int = 1) -> Path:
    (path / "below").mkdir(parents=True)
    for number in range(files):
        (path / "below" / str(number)).write_bytes(b"x" * 10_000)
    return path


async def test_size_is_that_of_du_with_holes_and_links(tmp_path):
    root, other = tree(tmp_path / "a", 2), tree(tmp_path / "b")
    os.link(root / "below/0", root / "again")
    os.link(root / "below/1", other / "of-a")
    (root / "link").symlink_to("/usr")
    with (root / "sparse").open("wb") as file:
        file.truncate(10**9)
    found = await TreeSurvey(SystemClock()).measure([root, other, tmp_path / "gone"], 30)
    assert [size.size for size in found.values()] == [du(root), du(other), 0]
    assert list(found[root].linked.values()) == [du(root / "below/1")]
    assert found[root].linked == found[other].linked


async def test_share_is_never_entered_and_its_size_is_not_zero(tmp_path, monkeypatch):
    root, share, link = tree(tmp_path / "a"), tree(tmp_path / "share"), tmp_path / "link"
    link.symlink_to(share)
    mounted = [
        Mount(mount_point=path, filesystem="nfs4", options="")
        for path in (root / "below", share)
    ]
    monkeypatch.setattr(tree_survey, "mounts", lambda: mounted)
    found = await TreeSurvey(SystemClock()).measure([root, share, link], 30)
    assert found[root].size == du(root) - du(root / "below")
    assert "a share (nfs4)" in found[share].gap
    assert "a link" in found[link].gap


async def test_slow_tree_holds_up_no_other_and_is_known_at_a_later_request(
    tmp_path, monkeypatch
):
    huge, small = tree(tmp_path / "huge", 20), tree(tmp_path / "small")
    permits, lstat = threading.Semaphore(10), os.lstat

    def slow_lstat(path):
        if "huge/below/" in str(path):
            permits.acquire(timeout=30)
        return lstat(path)

    monkeypatch.setattr(tree_survey, "_FILES_PER_TURN", 4)
    monkeypatch.setattr(os, "lstat", slow_lstat)
    survey = TreeSurvey(SystemClock())
    found = await survey.measure([huge, small], 0.3)
    assert (found[small].size, found[small].gap) == (du(small), "")
    assert found[huge].gap == MEASURING
    assert 0 < found[huge].size < du(huge)

    def has_ended() -> bool:
        return all(thread.name != "survey" for thread in threading.enumerate())

    permits.release(10)
    await until(has_ended)
    later = (await survey.measure([huge], 0.01))[huge]
    assert (later.size, later.gap) == (du(huge), "")
    assert later.earlier_at is not None
    permits.release(20)
    await until(has_ended)
