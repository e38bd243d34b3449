"""Replaces the files in a replicated volume's file system. Blocking; for `child_calls`."""

from pathlib import Path

from agent.disk.tree_removal import remove_tree
from agent.volumes import archives, users_file
from agent.volumes.local_driver import STAGING
from agent.volumes.seeding.record import Seed
from agent.volumes.seeding.record_file import RecordFile
from shoal.common.linux.libc import sync_file_system
from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.services.dockerenv import Users
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY


def stage(mount: Path, name: str, source: Path) -> None:
    """Copy a directory to the temporary directory `name` of the file system, and sync it."""
    (mount / STAGING).mkdir(mode=0o700, exist_ok=True)
    command = ("cp", "--archive", "--no-target-directory", "--", str(source))
    copied = run_program([*command, str(mount / STAGING / name)], seconds=None)
    if copied.status:
        reason = copied.output.partition("\n")[0]
        raise FailedPrecondition(f"the files could not be copied to the volume: {reason}")
    sync_file_system(mount)


def swap(mount: Path, name: str, origin: Seed, users: Users | None) -> None:
    """Exchange the volume's files with staged ones, which came from the seed `origin`."""
    files, staged = mount / FILES_DIRECTORY, mount / STAGING / name
    if not staged.is_dir():
        raise NotFound("the restored files are no longer in the volume: restore again")
    RecordFile(files).delete()
    archives.exchange(staged, files)
    users_file.take_over(files, users)
    if origin.tracked:
        RecordFile(files).save_origin(origin)
    sync_file_system(mount)


def discard(mount: Path, name: str) -> None:
    remove_tree(mount / STAGING / name)
