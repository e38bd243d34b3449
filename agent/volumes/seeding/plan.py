"""Plans which files to create, replace and delete when seeding a volume. Pure.

A path may change only while it still has the content of the last seeding; owner and mode are
ignored. The owner can consent to exceptions. The files of a database change together or not at
all.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from enum import Enum, auto

import msgspec
from msgspec.structs import replace

from agent.volumes.seeding.entries import (
    ROOT,
    Entries,
    Entry,
    Kind,
    is_directory,
    parent_of,
    same_content,
    with_parents,
)
from agent.volumes.seeding.record import Record
from shoal.model.apps.files.replacements import Replacements, edit_key
from shoal.model.volumes.database_files import Databases

_NO_REPLACEMENTS = Replacements()


class Action(Enum):
    """A kind of step; `REWRITE` keeps the inode, since another container mounts the file."""

    DELETE = auto()
    CREATE = auto()
    REPLACE = auto()
    REWRITE = auto()
    CHMOD = auto()


class SeedingStep(msgspec.Struct, frozen=True):
    """One change to a path.

    Attributes:
        present: the expected current state of the path, checked before the change.
        seeded: the entry to store in the volume's seeding record.
        mode, owner: for the new file, preserving any chmod or chown by the app.
        copy: the path that keeps the app's version of the file, whatever it has become.
    """

    action: Action
    path: str
    present: Entry | None
    seeded: Entry | None
    mode: int = 0
    owner: tuple[int, int] = (0, 0)
    copy: str = ""


class OtherUsers(msgspec.Struct, frozen=True, kw_only=True):
    """How running containers use the volume.

    Attributes:
        writable: the paths that they have mounted writable.
        pinned: paths that must keep their inode: writable mounts and nested mount points.
        mounted: paths that must not be deleted: pinned paths and read-only mounts.
    """

    writable: frozenset[str] = frozenset()
    pinned: frozenset[str] = frozenset()
    mounted: frozenset[str] = frozenset()


class SeedingPlan(msgspec.Struct, kw_only=True):
    """The ordered steps of a seeding.

    Attributes:
        files: the record's entries before the first step.
        left_out: files that are skipped to preserve the app's changes.
        matched: the keys of the edits that equal the app's version, and so need no step.
        is_postponed: some changes wait until other containers have stopped.
    """

    files: dict[str, Entry]
    steps: list[SeedingStep] = []
    left_out: set[str] = set()
    matched: set[str] = set()
    is_postponed: bool = False


def plan_seeding(
    record: Record,
    found: Entries,
    seed: Entries,
    others: OtherUsers,
    *,
    keep_untracked: bool,
    edited: Collection[str] = (),
    accepted: Replacements = _NO_REPLACEMENTS,
) -> SeedingPlan:
    """Plan a volume's seeding from its record, its current files and the new seed.

    `record` must be reconciled with `found`. `keep_untracked` keeps previously seeded files
    that Git does not track, even if the app never wrote to the volume. Once it has, only
    the untracked files in `edited` may change, and never those of a database.
    """
    withheld: set[str] = set()
    replaceable: set[str] = set()
    if is_written := record.summary.is_written:
        databases = Databases({*record.files, *found, *seed}, is_cautious=True)
        replaceable = _replaceable(record, seed, databases, accepted)
        withheld = {
            path
            for path, entry in seed.items()
            if not entry.is_tracked
            and (path not in edited or databases.containing(path) is not None)
        }
    offered, seed = seed, {path: seed[path] for path in seed.keys() - withheld}
    planner = _Planner(record, found, seed, others)
    planner.plan.left_out.update(
        path
        for path in withheld
        if not is_directory(offered[path])
        and not same_content(record.files.get(path), offered[path])
    )
    # A copy of the project without `.git` has no tracked files; that is not a deletion.
    is_without_git = is_written and {p for p in seed if seed[p].is_tracked} == {ROOT}
    obsolete = [
        path
        for path, seeded in record.files.items()
        if path not in offered
        and (not is_without_git if seeded.is_tracked else not (is_written or keep_untracked))
    ]
    return planner.run(obsolete, replaceable, accepted)


def plan_following(
    record: Record, found: Entries, seed: Entries, others: OtherUsers, accepted: Replacements
) -> SeedingPlan:
    """Plan a written volume that follows its folder: the seed's tracked files are all of it.

    Databases stay. So do directories, because the seed lacks the empty ones.
    """
    seed = {path: entry for path, entry in seed.items() if entry.is_tracked}
    databases = Databases({*record.files, *found, *seed}, is_cautious=True)
    obsolete = [
        path
        for path, seeded in record.files.items()
        if not (path in seed or is_directory(seeded) or databases.owns(path))
    ]
    replaceable = _replaceable(record, seed, databases, accepted)
    return _Planner(record, found, seed, others).run(obsolete, replaceable, accepted)


def missed_files(plan: SeedingPlan, found: Entries, seed: Entries) -> set[str]:
    """Return the seed's files that were left out for good, except those of databases."""
    if not plan.left_out or plan.is_postponed:
        return set()
    databases = Databases({*plan.files, *found, *seed}, is_cautious=True)
    return {p for p in plan.left_out & seed.keys() if not databases.owns(p)}


def _replaceable(
    record: Record, seed: Entries, databases: Databases, accepted: Replacements
) -> set[str]:
    return {
        path
        for path, entry in (seed.items() if accepted.keys else ())
        if _key(path, record.files.get(path), entry) in accepted.keys
        if not databases.owns(path)
    }


def _key(path: str, seeded: Entry | None, entry: Entry) -> str:
    return edit_key(path, seeded.digest.hex() if seeded else "", entry.digest.hex())


class _Planner:
    """Collects steps and tracks the volume's resulting state."""

    def __init__(
        self, record: Record, found: Entries, seed: Entries, others: OtherUsers
    ) -> None:
        self.plan = SeedingPlan(files=dict(record.files))
        self._is_written = record.summary.is_written
        self._matched_before = record.summary.matched
        self._seeded = dict(record.files)
        self._present = dict(found)
        self._children = Counter(parent_of(path) for path in found if path != ROOT)
        self._seed = seed
        self._others = others
        self._databases = Databases({*record.files, *found, *seed})
        self._written_databases = {
            self._databases.containing(path)
            for path in {*record.files, *found}
            if not self._is_unchanged(path)
            and not (
                is_directory(found.get(path)) and path not in record.files and path in seed
            )
        } - {None}

    def run(
        self, obsolete: Iterable[str], replaceable: set[str], accepted: Replacements
    ) -> SeedingPlan:
        seed = self._seed
        retyped = [
            path
            for path, entry in seed.items()
            if path in self._seeded and is_directory(entry) != is_directory(self._seeded[path])
            if entry.is_tracked or not self._is_written
        ]
        for path in sorted({*obsolete, *retyped} - {ROOT}, reverse=True):  # children first
            self.delete(path)
        for path in sorted(seed):
            self.write(path, seed[path])
        for path in sorted(replaceable & seed.keys() & self.plan.left_out):
            self.supersede(path, seed[path], accepted.copy_of(path))
        return self.plan

    def delete(self, path: str) -> None:
        present = self._present.get(path)
        if not self._is_unchanged(path) or self._children[path] or self._is_protected(path):
            return
        if path in self._others.mounted:
            self.plan.is_postponed = True
            return
        self.plan.steps.append(SeedingStep(Action.DELETE, path, present, None))
        self._children[parent_of(path)] -= 1
        del self._present[path], self._seeded[path]

    def write(self, path: str, entry: Entry) -> None:
        seeded, present = self._seeded.get(path), self._present.get(path)
        if self._is_written and seeded is not None and not seeded.is_tracked:
            entry = replace(entry, is_tracked=False)  # seeded as data, so never deleted
        if seeded is not None and same_content(seeded, entry):
            self._keep_content(path, seeded, entry)
        elif self._is_written and not entry.is_tracked and same_content(present, entry):
            self.plan.files[path] = self._seeded[path] = entry  # as after `docker cp`
        elif not self._may_write(path, entry):
            key = _key(path, seeded, entry)
            if not is_directory(entry):
                if same_content(present, entry) or key in self._matched_before:
                    self.plan.matched.add(key)
                else:
                    self.plan.left_out.add(path)
        elif seeded is None or present is None:
            self._add(
                SeedingStep(
                    Action.CREATE, path, None, entry, entry.mode, self._owner(path, entry)
                )
            )
        else:
            is_pinned = path in self._others.pinned and present.kind is entry.kind is Kind.FILE
            action = Action.REWRITE if is_pinned else Action.REPLACE
            mode = _mode(seeded, present, entry)
            self._add(SeedingStep(action, path, present, entry, mode, present.owner))

    def supersede(self, path: str, entry: Entry, copy: str) -> None:
        """Write a file that was left out. The app's version stays at `copy`."""
        present = self._present.get(path)
        if entry.kind is not Kind.FILE or not is_directory(self._present.get(parent_of(path))):
            return
        if present is None:
            owner = self._owner(path, entry)
            self._add(SeedingStep(Action.CREATE, path, None, entry, entry.mode, owner))
        elif present.kind is Kind.FILE:
            mode = _mode(self._seeded.get(path, entry), present, entry)
            self._add(
                SeedingStep(Action.REPLACE, path, present, entry, mode, present.owner, copy)
            )
        else:
            return
        self.plan.left_out.remove(path)

    def _keep_content(self, path: str, seeded: Entry, entry: Entry) -> None:
        self.plan.files[path] = seeded = replace(seeded, is_tracked=entry.is_tracked)
        present = self._present.get(path)
        if present is None or seeded.mode == entry.mode or not self._is_unchanged(path):
            return
        is_data = self._is_written and not seeded.is_tracked
        has_mode = entry.kind in (Kind.FILE, Kind.DIRECTORY)
        if has_mode and not is_data and not self._is_protected(path):
            mode = _mode(seeded, present, entry)
            step = SeedingStep(
                Action.CHMOD, path, present, replace(seeded, mode=entry.mode), mode
            )
            self.plan.steps.append(step)

    def _add(self, step: SeedingStep) -> None:
        self.plan.steps.append(step)
        if step.seeded is not None:
            self._seeded[step.path] = step.seeded
            self._present[step.path] = replace(step.seeded, owner=step.owner)

    def _is_unchanged(self, path: str) -> bool:
        return same_content(self._seeded.get(path), self._present.get(path))

    def _may_write(self, path: str, entry: Entry) -> bool:
        present = self._present.get(path)
        return (
            self._is_unchanged(path)
            and is_directory(self._present.get(parent_of(path)))
            and (present is None or not (is_directory(present) or is_directory(entry)))
            and not self._is_protected(path)
        )

    def _is_protected(self, path: str) -> bool:
        """Whether the path is in a database that the app has written or may be writing."""
        database = self._databases.containing(path)
        if database is None:
            return False
        if database in self._written_databases:
            return True
        is_in_use = _overlaps(database, self._others.writable)
        self.plan.is_postponed |= is_in_use
        return is_in_use

    def _owner(self, path: str, entry: Entry) -> tuple[int, int]:
        """Return the parent directory's owner, unless the seed sets a different one.

        Owners of tracked files depend on who checked them out, so they differ between deploys.
        """
        parent = parent_of(path)
        seeded, present = self._seeded.get(parent), self._present[parent]
        if seeded is None or seeded.owner != present.owner:  # the app changed it
            return present.owner
        is_like_parent = entry.is_tracked and entry.owner == self._seed[parent].owner
        return present.owner if is_like_parent else entry.owner


def _mode(seeded: Entry, present: Entry, entry: Entry) -> int:
    """Apply the mode bits that changed between the two seeds to the current mode."""
    changed = seeded.mode ^ entry.mode
    return present.mode & ~changed | entry.mode & changed


def _overlaps(path: str, others: Iterable[str]) -> bool:
    return any(other in with_parents(path) or path in with_parents(other) for other in others)
