"""A disk that refuses writes is a problem of its host for as long as it does."""

import errno
import os
import subprocess
import threading
from argparse import Namespace
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.disk import disk_watch
from agent.disk.disk_watch import DiskWatch
from shoal.cli.doctor import command as doctor
from shoal.common.host.host_problems import HostProblems
from shoal.common.random_values import new_hex_id
from tests.unit.shoal.common.test_host_problems import DAMAGED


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


@pytest.fixture
def run_directory(tmp_path: Path):
    (mounted := tmp_path / "run").mkdir()
    options = "size=1m,nr_inodes=200"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", mounted], check=True)
    (mounted / "shoal").mkdir()
    yield mounted / "shoal"
    subprocess.run(["umount", mounted], check=True)


def fill(directory: Path, size: int, files: int = 1000) -> None:
    with suppress(OSError):
        for _ in range(files):
            (directory / f"filler-{new_hex_id()}").write_bytes(bytes(size))


@pytest.mark.root
@pytest.mark.parametrize(("size", "lacks"), [(1 << 20, "space"), (0, "inodes")])
def test_full_run_directory_is_reported_in_that_directory(tmp_path, run_directory, size, lacks):
    mounted, problems = run_directory.parent, HostProblems(run_directory)
    watch = DiskWatch(tmp_path, [], problems)
    assert watch.check()
    for number in range(40):  # other problems of a full directory leave it room
        fill(mounted, size)
        problems.report(replace(DAMAGED, id=f"other/{number}"))
    fill(mounted, size)
    assert not watch.check()
    full, *others = HostProblems(run_directory).all()
    assert (full.title, full.file_system) == (
        f"The disk of {run_directory} is full",
        str(mounted),
    )
    assert f"The file system {mounted} has no free {lacks}" in full.reason
    assert others
    for filler in mounted.glob("filler-*"):
        filler.unlink()
    assert watch.check()
    assert list(problems.all()) == others


@pytest.mark.root
@pytest.mark.parametrize(("size", "files"), [(880 << 10, 1), (0, 170)])
def test_nearly_full_run_directory_is_a_warning(tmp_path, run_directory, size, files):
    problems = HostProblems(run_directory)
    watch = DiskWatch(tmp_path, [], problems)
    assert watch.check()
    fill(run_directory.parent, size, files)
    assert watch.check()
    (warning,) = problems.all()
    assert warning.severity == "warning"
    assert f"The file system {run_directory.parent} has used 90% of its" in warning.reason
