"""A disk that refuses writes is a problem of its host for as long as it does."""

import errno
import os
import threading
from argparse import Namespace
from pathlib import Path

import pytest

from agent.disk import disk_watch
from agent.disk.disk_watch import DiskWatch
from shoal.cli.doctor import command as doctor
from shoal.common.host.host_problems import HostProblems


@pytest.mark.parametrize(
    ("number", "state"),
    [(errno.EROFS, "is read-only"), (errno.EIO, "is failing"), (errno.EDQUOT, "is full")],
)
def test_refused_write_is_named_until_it_works(tmp_path: Path, monkeypatch, number, state):
    def refuse(_: int) -> None:
        raise OSError(number, os.strerror(number))

    problems, disk = HostProblems(tmp_path / "run"), tmp_path / "state"
    disk.mkdir()
    watch = DiskWatch(disk, [disk / "volumes"], problems)
    with monkeypatch.context() as faulty:
        faulty.setattr(os, "fdatasync", refuse)
        assert not watch.check()
    assert [problem.title for problem in problems.all()] == [f"The disk of {disk} {state}"]
    assert watch.check()
    assert (problems.all(), list(disk.iterdir())) == ((), [])


def test_blocked_write_is_named_until_it_returns(tmp_path: Path, monkeypatch, capsys):
    run = str(tmp_path / "run")
    problems, is_reported, titles = HostProblems(run), threading.Event(), []

    def report(problem) -> None:
        HostProblems.report(problems, problem)
        is_reported.set()

    def block(_: int) -> None:
        is_reported.wait(5)
        titles.extend(problem.title for problem in problems.all())
        assert doctor.run(Namespace(json=False, quiet=True, config=None, address="", run=run))

    monkeypatch.setattr(problems, "report", report)
    monkeypatch.setattr(os, "fdatasync", block)
    monkeypatch.setattr(disk_watch, "_STALL_SECONDS", 0.01, raising=False)
    assert DiskWatch(tmp_path, [], problems).check()
    assert titles == [f"The disk of {tmp_path} does not respond"]
    assert "does not respond, so no check has run" in capsys.readouterr().out
    assert problems.all() == ()
