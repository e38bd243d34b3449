"""Keeps the files that edits replace, for a rollback to a seed without edits. Blocking.

That seed's own image may be gone: large ones are deleted once they are applied.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from agent.volumes.progress import Progress
from agent.volumes.seeding.entries import Entry, Kind, with_parents
from agent.volumes.seeding.plan import Action, SeedingStep
from agent.volumes.seeding.seed_files import read_content
from agent.volumes.seeding.volume_files import (
    PATH_CHANGED,
    closing_descriptor,
    inspect,
    open_directory,
    open_entry,
    reopen,
)


def keep_originals(
    root: Path, originals: Path, staging: Path, steps: Iterable[SeedingStep], progress: Progress
) -> None:
    """Copy each untracked file that is about to be replaced for the first time."""
    for step in steps:
        old, new = step.present, step.seeded
        if step.action not in (Action.REPLACE, Action.REWRITE) or not old or not new:
            continue
        target, staged = originals / step.path, staging / "original"
        if new.is_tracked or step.copy or old.kind is not Kind.FILE or os.path.lexists(target):
            continue
        try:
            if _copy(root, step.path, old, staged, progress):
                os.chmod(staged, new.mode & 0o777)
                for parent in reversed(list(with_parents(step.path))[1:]):
                    (originals / parent).mkdir(0o700, exist_ok=True)
                staged.rename(target)
        except OSError as error:
            if error.errno not in PATH_CHANGED:
                raise


def _copy(root: Path, path: str, expected: Entry, target: Path, progress: Progress) -> bool:
    """Copy a file; False if the app has just changed it."""
    parent, _, name = path.rpartition("/")
    with open_directory(root, parent) as directory, open_entry(directory, name) as held:
        if inspect(held, (), progress).kind is not Kind.FILE:
            return False
        with closing_descriptor(reopen(held, os.O_RDONLY)) as file, target.open("wb") as copy:
            digest = read_content(file, progress, copy.fileno())
            os.fsync(copy.fileno())
    return digest == expected.digest
