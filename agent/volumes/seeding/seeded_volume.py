"""Seeds one volume: the initial copy, later updates, and its state for managers.

Blocking; `SeedingQueue` calls it in a thread, with the volume's lock held.
"""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import structlog
from msgspec.structs import replace

from agent.disk.file_ids import file_id
from agent.disk.tree_removal import remove_tree_if_possible
from agent.volumes.image_content import is_empty
from agent.volumes.progress import Progress
from agent.volumes.seeding.entries import ROOT, Entries, Entry, Kind, is_directory, same_content
from agent.volumes.seeding.originals import keep_originals
from agent.volumes.seeding.plan import (
    Action,
    OtherUsers,
    SeedingPlan,
    missed_files,
    plan_following,
    plan_seeding,
)
from agent.volumes.seeding.record import (
    MAX_UNTRACKED_FILES,
    Record,
    Seed,
    Summary,
    changed_files,
    changes_untracked,
    reconcile,
)
from agent.volumes.seeding.record_file import RecordFile
from agent.volumes.seeding.seed_files import SeedDirectories, copy_entry, entry_of, times_of
from agent.volumes.seeding.sent_files import MAX_LISTED_FILES, SentListing, untracked_files
from agent.volumes.seeding.steps import Result, StepRunner
from agent.volumes.seeding.volume_files import scan, stamp_of
from shoal.common.linux.libc import sync_file_system
from shoal.common.linux.synced_files import sync_directory
from shoal.model.apps.files.project_binds import SeedState, content_digest, is_data_image
from shoal.model.apps.files.replacements import Replacements
from shoal.model.apps.files.sent_files import SNIFFED_BYTES, is_text

_log = structlog.get_logger(__name__)

_MAX_NAMED = 20


class UnpackedSeed(msgspec.Struct, frozen=True, kw_only=True):
    """A seed with its images unpacked on this host; `entries` lists their files."""

    seed: Seed
    directories: SeedDirectories
    entries: Entries = {}

    @property
    def lacks_untracked(self) -> bool:
        return bool(self.seed.untracked) and self.directories.untracked is None


class SeededVolume:
    """Copies seeds into the volume at `root`, and detects the app's own writes."""

    def __init__(
        self, root: Path, new_staging_directory: Callable[[], Path], progress: Progress
    ) -> None:
        self.record_file = RecordFile(root)
        self._root = root
        self._new_staging_directory = new_staging_directory
        self._progress = progress

    def is_new(self, seed: Seed) -> bool:
        """Whether the volume needs an initial copy: it is empty, but not emptied by the app."""
        if not is_empty(self._root):
            return False
        if (record := self.record_file.load()) is None:
            return self.record_file.last_seed() is None
        if record.summary.is_written or record.files.keys() != {ROOT}:
            return False
        return record.summary.applied == Seed() or is_data_image(seed.untracked)

    def fill(self, unpacked: UnpackedSeed, summary: Summary) -> None:
        """Replace the empty, unused directory with a complete copy of the seed."""
        with self._staging() as staged:
            self.record_file.delete_originals()
            files, is_listed = self._copy(unpacked.directories, staged)
            sync_file_system(staged)
            summary = replace(
                summary,
                inode=staged.stat().st_ino,
                applied=unpacked.seed,
                untracked=unpacked.seed.untracked,
                is_written=not is_listed,
                is_interrupted=False,
                is_postponed=False,
            )
            # The record is valid only once its directory is in place. The rename fails if the
            # volume was written to meanwhile.
            self.record_file.save(Record(summary=summary, files=files))
            staged.rename(self._root)
            sync_directory(self._root.parent)

    def _copy(self, seed: SeedDirectories, staged: Path) -> tuple[dict[str, Entry], bool]:
        """Copy a seed to `staged`; return its entries, and whether all are listed."""
        files = {ROOT: entry_of(staged.stat())}
        directories: list[tuple[str, os.stat_result]] = []
        linked: dict[int, tuple[str, bytes]] = {}
        untracked = 0
        for path, source, status, entry in seed.walk():
            target = f"{staged!s}/{path}"
            if file_id(status) in linked:
                first, digest = linked[file_id(status)]
                os.link(first, target, follow_symlinks=False)
            else:
                digest = copy_entry(source, status, target, entry, self._progress)
            if is_directory(entry):
                directories.append((target, status))
            elif status.st_nlink > 1:
                linked[file_id(status)] = target, digest
            untracked += not entry.is_tracked
            if untracked <= MAX_UNTRACKED_FILES:
                files[path] = replace(entry, digest=digest)
        for target, status in directories:
            os.utime(target, ns=times_of(status))
        for path, entry in files.items():
            if entry.kind is Kind.FILE:
                stamp = stamp_of(os.lstat(f"{staged}/{path}"), is_private=True)
                files[path] = replace(entry, stamp=stamp)
        return files, untracked <= MAX_UNTRACKED_FILES

    def rebuild_record(self, unpacked: UnpackedSeed, mount_points: frozenset[str]) -> None:
        """Rebuild a lost seed record; differences from the seed count as app writes."""
        status = self._root.stat()
        summary = Summary(inode=status.st_ino, mount_points=mount_points)
        files = {ROOT: entry_of(status)}
        if not is_empty(self._root) or self.record_file.last_seed() is not None:
            files.update(unpacked.entries)
            summary = replace(
                summary,
                applied=unpacked.seed,
                untracked="" if unpacked.lacks_untracked else unpacked.seed.untracked,
                is_written=unpacked.lacks_untracked,
            )
        record = Record(summary=summary, files=files)
        found = scan(self._root, record, files, self._progress)
        record = reconcile(record, found)
        # A written volume may never have received an untracked file, so its absence is not a
        # deletion.
        files = {
            p: entry for p, entry in record.files.items() if entry.is_tracked or p in found
        }
        self.record_file.save(replace(record, files=files))

    def update(
        self,
        unpacked: UnpackedSeed,
        others: OtherUsers,
        finish: Callable[[Summary], Summary],
    ) -> None:
        """Apply a seed file by file. `finish` amends the summary afterwards."""
        if (record := self.record_file.load()) is None:
            raise FileNotFoundError(errno.ENOENT, "its seed record was deleted")
        seed, before = unpacked.seed, record.summary
        affected = {**record.files, **unpacked.entries} if seed.follows else unpacked.entries
        found = scan(self._root, record, affected, self._progress)
        record = reconcile(record, found)
        # A rollback could not bring back the files of a data image.
        keeps_data = not seed.untracked and is_data_image(before.untracked)
        keep_untracked = unpacked.lacks_untracked or keeps_data
        plan = _plan(record, found, unpacked, others, keep_untracked=keep_untracked)
        summary = record.summary
        is_unavailable = unpacked.lacks_untracked and unpacked.directories.edits is None
        if summary.is_written and is_unavailable and changes_untracked(before, seed):
            plan.left_out.add("the files that Git does not track")
        sets_untracked = not (summary.is_written or keep_untracked)
        if plan.steps:
            if sets_untracked:
                summary = replace(summary, untracked="")
            self._run(plan, summary, unpacked)
        if sets_untracked and not plan.is_postponed:
            summary = replace(summary, untracked=seed.untracked)
        lacks_files = content_digest(seed.untracked) not in (
            "",
            content_digest(summary.untracked),
        )
        untracked = sum(not entry.is_tracked for entry in plan.files.values())
        summary = replace(
            summary,
            applied=seed,
            missed=_missed(before, unpacked, missed_files(plan, found, unpacked.entries)),
            is_written=summary.is_written or untracked > MAX_UNTRACKED_FILES + 1,
            is_interrupted=False,
            is_postponed=plan.is_postponed or (lacks_files and not summary.is_written),
        )
        summary = finish(_with_skipped(summary, plan))
        self.record_file.save(Record(summary=summary, files=plan.files))
        if not seed.edits and not plan.is_postponed:
            self.record_file.delete_originals()

    def _run(self, plan: SeedingPlan, summary: Summary, unpacked: UnpackedSeed) -> None:
        """Run the steps and record their results in the plan."""
        with self._staging() as staging:
            runner = StepRunner(self._root, staging, plan.steps, self._progress)
            runner.stage(unpacked.directories)
            if unpacked.seed.edits and summary.is_written:
                originals = self.record_file.originals
                keep_originals(self._root, originals, staging, plan.steps, self._progress)
            intent = Record(
                summary=replace(summary, is_interrupted=True),
                files=plan.files,
                pending={step.path: step.seeded for step in plan.steps},
                rewritten=frozenset(s.path for s in plan.steps if s.action is Action.REWRITE),
            )
            self.record_file.save(intent)
            for number, step in enumerate(plan.steps):
                if (result := runner.run(number)) is not Result.DONE:
                    plan.is_postponed |= result is Result.BUSY
                    if step.seeded is not None and not is_directory(step.seeded):
                        plan.left_out.add(step.path)
                elif step.seeded is None:
                    del plan.files[step.path]
                else:
                    plan.files[step.path] = step.seeded
            runner.sync()

    def state(self, *, with_files: bool = False) -> SeedState:
        """Check the volume for writes by the app, and record them."""
        if (record := self.record_file.load()) is None:
            return self.recorded_state()
        found = scan(self._root, record, {}, self._progress)
        current, sent = reconcile(record, found), None
        if with_files and current.summary.is_written:
            listing = SentListing(self._root, current, self._progress)
            sent = listing.run()
            current = replace(current, files={**current.files, **listing.verified})
        if current != record:
            try:
                self.record_file.save(current)
            except OSError as error:  # the next check finds the same writes
                _log.warning("seed record not saved", path=str(self._root), reason=str(error))
        changed = changed_files(current, found)
        state = replace(_state_of(current.summary), sent=sent)
        if with_files and not current.summary.is_written:
            state = replace(state, untracked=untracked_files(current))
        return replace(state, changed=_first_names(changed), changed_count=len(changed))

    def recorded_state(self) -> SeedState:
        """Return the state as of the last check. Needs no lock."""
        if (summary := self.record_file.summary()) is None:
            return SeedState(exists=True, is_written=not is_empty(self._root))
        return _state_of(summary)

    @contextmanager
    def _staging(self) -> Iterator[Path]:
        directory = self._new_staging_directory()
        try:
            yield directory
        finally:
            remove_tree_if_possible(directory)


def _plan(
    record: Record,
    found: Entries,
    unpacked: UnpackedSeed,
    others: OtherUsers,
    *,
    keep_untracked: bool,
) -> SeedingPlan:
    accepted = Replacements.of_label(unpacked.seed.replaces)
    if unpacked.seed.follows and record.summary.is_written:
        return plan_following(record, found, unpacked.entries, others, accepted)
    return plan_seeding(
        record,
        found,
        unpacked.entries,
        others,
        keep_untracked=keep_untracked,
        edited=_edited(record, unpacked),
        accepted=accepted,
    )


def _missed(before: Summary, unpacked: UnpackedSeed, paths: set[str]) -> tuple[str, ...]:
    # COMPAT(stored 0.8): What it has skipped needs no consent.
    known = set(before.left_out) - set(before.missed)
    has_untracked = changes_untracked(before, unpacked.seed)
    return _first_names(
        sorted(p for p in paths - known if has_untracked or unpacked.entries[p].is_tracked)
    )


def _with_skipped(summary: Summary, plan: SeedingPlan) -> Summary:
    return replace(
        summary,
        left_out=_first_names(sorted(plan.left_out)),
        left_out_count=len(plan.left_out),
        has_skipped_edits=bool(plan.left_out),
        matched=frozenset(sorted(plan.matched)[:MAX_LISTED_FILES]),
    )


def _edited(record: Record, unpacked: UnpackedSeed) -> set[str]:
    """Return the untracked paths of a seed that may change in a written volume.

    The client has chosen the edits. Nobody has looked at the `untracked` image, so it only
    replaces files: text, or any if it undoes edits. Others may belong to an unknown database.
    """
    directories, summary = unpacked.directories, record.summary
    if not summary.is_written:
        return set()
    if directories.edits is not None:
        return {path for path, *_ in SeedDirectories(edits=directories.edits).walk()}
    is_held = content_digest(summary.untracked) == content_digest(unpacked.seed.untracked)
    return {
        path
        for path, entry in unpacked.entries.items()
        if not entry.is_tracked and path in record.files
        if is_held
        or same_content(record.files[path], entry)
        or (entry.kind is Kind.FILE and _is_text(directories.source(path)))
    }


def _is_text(file: str) -> bool:
    with open(file, "rb") as opened:
        return is_text(opened.read(SNIFFED_BYTES))


def _state_of(summary: Summary) -> SeedState:
    images = (summary.applied.tracked, summary.untracked, summary.applied.edits)
    return SeedState(
        exists=True,
        is_written=summary.is_written,
        applied=tuple(content_digest(image) for image in images if image),
        left_out=summary.left_out,
        left_out_count=summary.left_out_count,
        has_skipped_edits=summary.has_skipped_edits,
        missed=summary.missed,
    )


def _first_names(paths: list[str]) -> tuple[str, ...]:
    return tuple(os.fsencode(path).decode(errors="replace") for path in paths[:_MAX_NAMED])
