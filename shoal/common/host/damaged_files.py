"""Reports damaged files of the state directory, and sets them aside. Blocking.

A reader gets `DamagedFile` from `shoal.common.linux.checked_reads`, and chooses `discard`,
`set_aside` or `report`. docs/design/host.md#damaged-files says which suits which file.
"""

import contextlib
import hashlib
import itertools
import os
import shlex
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import structlog
from msgspec.structs import replace

from shoal.common.clock import SystemClock
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_json
from shoal.common.linux.synced_files import replace_file, sync_directory
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_log = structlog.get_logger(__name__)

_IN_PLACE = "file/"
_SET_ASIDE = "file/damaged/"
_MISSING = "missing-file/"
_NOTE = "problem.json"


class DamagedFiles:
    """The damaged files of the host with these directories. It keeps nothing in memory.

    `effect` tells users in sentences what the damage costs, and what Shoal has done about it.
    """

    def __init__(self, state: Path | str, run: Path | str) -> None:
        self._state = Path(os.path.abspath(state))
        self._aside = self._state / "damaged"
        self._problems = HostProblems(run)

    def discard(self, damage: DamagedFile) -> None:
        """Delete a file that is rebuilt without any loss. Only the log names it."""
        _log.warning("damaged file is rebuilt", path=str(damage.path), reason=damage.cause)
        try:
            delete_damaged(damage.path)
        except OSError as error:
            _log.error("damaged file not deleted", path=str(damage.path), reason=str(error))

    def report(
        self,
        damage: DamagedFile,
        effect: str,
        remedies: Sequence[Remedy],
        severity: Severity = Severity.ERROR,
    ) -> None:
        """Report a file that stays in place, until it is `repaired` or deleted.

        After a reboot, its reader finds the damage and reports it again.
        """
        self._problems.report(self._problem(damage, effect, remedies, severity))

    def set_aside(
        self,
        damage: DamagedFile,
        effect: str,
        remedies: Sequence[Remedy] = (),
        severity: Severity = Severity.WARNING,
    ) -> bool:
        """Move the file to `<state>/damaged`.

        The report survives reboots, until the file is `repaired` or users delete what was set
        aside. If the disk refuses the move, this reports the file in place and returns False.
        A file that is missing gets the same lasting report.
        """
        problem = self._problem(damage, effect, remedies, severity)
        directory, source = self._directory_for(damage.path), damage.path
        names = (source.name + (f".{count}" if count else "") for count in itertools.count())
        target = next(directory / n for n in names if not os.path.lexists(directory / n))
        exists = os.path.lexists(source)
        place = f" The damaged data is now in {target}." if exists else ""
        note = replace(
            problem,
            id=_SET_ASIDE + directory.name,
            reason=problem.reason + place,
            remedies=(*remedies, _dismissal(directory)),
            since=SystemClock().now(),
        )
        try:
            self._aside.mkdir(mode=0o700, exist_ok=True)
            directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(directory / _NOTE, msgspec.json.encode(note))
            if exists:
                source.rename(target)
            else:
                target.touch()
            sync_directory(directory)
        except OSError as error:
            _log.error("damaged file not set aside", path=str(source), reason=str(error))
            self._problems.report(problem)
            return False
        self._problems.end(problem.id)
        self._problems.report(note)
        return True

    def mark_lost(self, record: Path) -> DamagedFile:
        """Put an empty file in place of a missing record, which so stays damaged for good."""
        try:
            record.parent.mkdir(mode=0o711, exist_ok=True)
            record.touch(0o600)
        except OSError as error:
            _log.error("missing file not marked", path=str(record), reason=str(error))
        return DamagedFile(record, "it was missing")

    def is_set_aside(self, file: Path) -> bool:
        return self._directory_for(file).exists()

    def report_missing(self, file: Path, effect: str, remedies: Sequence[Remedy]) -> None:
        """Report that a needed file is gone, unless it is reported as damaged.

        The report ends when the file is `repaired`, or at a reboot.
        """
        if self.is_set_aside(file) or os.path.lexists(file):
            return
        name = self._name(file)
        self._problems.report(
            HostProblem(
                id=_MISSING + name,
                kind=ProblemKind.CANNOT_START,
                severity=Severity.WARNING,
                title=f"The file {name} is missing",
                reason=f"{file} is missing. {effect}",
                remedies=tuple(remedies),
            )
        )

    def is_reported(self, file: Path) -> bool:
        """Whether a file is reported in place, or is still set aside."""
        name = _IN_PLACE + self._name(file)
        in_place = (problem.id == name for problem in self._problems.all())
        return any(in_place) or any(_entries(self._directory_for(file)))

    def intact(self, file: Path) -> None:
        """End the report about a file in place. What was set aside stays reported."""
        self._problems.end(_IN_PLACE + self._name(file))

    def repaired(self, file: Path) -> None:
        """End the report about a file, and delete what was set aside. Cheap without either."""
        directory = self._directory_for(file)
        if directory.exists():
            shutil.rmtree(directory, ignore_errors=True)
            self._problems.end(_SET_ASIDE + directory.name)
        self._problems.end(_IN_PLACE + self._name(file))
        self._problems.end(_MISSING + self._name(file))

    def problems(self) -> tuple[HostProblem, ...]:
        """Return the host's problems of all kinds, with those about files up to date."""
        aside = {problem.id: problem for problem in self._notes()}
        others = (
            problem
            for problem in self._problems.all()
            if not problem.id.startswith(_SET_ASIDE) and not self._is_deleted(problem)
        )
        return tuple(sorted((*aside.values(), *others), key=lambda problem: problem.id))

    def review(self) -> None:
        """Report what was set aside before a reboot, and end reports about deleted files."""
        known = [
            problem for problem in self._problems.all() if problem.id.startswith(_IN_PLACE)
        ]
        aside = {problem.id: problem for problem in self._notes()}
        for problem in aside.values():
            self._problems.report(problem)
        for problem in known:
            if problem.id not in aside and self._is_deleted(problem):
                self._problems.end(problem.id)

    def _is_deleted(self, problem: HostProblem) -> bool:
        if problem.id.startswith(_SET_ASIDE):
            return True  # unless it has a note, which the callers check
        name = problem.id.removeprefix(_IN_PLACE)
        return name != problem.id and not os.path.lexists(self._state / name)

    def _notes(self) -> Iterator[HostProblem]:
        for directory in _entries(self._aside):
            if not directory.name.isprintable():  # not Shoal's, and JSON cannot name it
                continue
            if not any(not entry.name.startswith(_NOTE) for entry in _entries(directory)):
                continue
            try:
                note = read_json(directory / _NOTE, HostProblem)
            except DamagedFile, OSError:
                note = HostProblem(
                    id="",
                    kind=ProblemKind.CANNOT_START,
                    severity=Severity.WARNING,
                    title="A damaged file was set aside",
                    reason=f"It is in {directory}. {directory / _NOTE} cannot be read.",
                    remedies=(_dismissal(directory),),
                )
            yield replace(note, id=_SET_ASIDE + directory.name)

    def _problem(
        self, damage: DamagedFile, effect: str, remedies: Sequence[Remedy], severity: Severity
    ) -> HostProblem:
        name = self._name(damage.path)
        return HostProblem(
            id=_IN_PLACE + name,
            kind=ProblemKind.CANNOT_START,
            severity=severity,
            title=f"The file {name} is damaged",
            reason=f"{damage}. {effect}",
            remedies=tuple(remedies),
        )

    def _name(self, file: Path) -> str:
        return os.path.relpath(file, self._state)

    def _directory_for(self, file: Path) -> Path:
        name = self._name(file)
        digest = hashlib.sha256(os.fsencode(name)).hexdigest()[:8]
        return self._aside / f"{name.replace('/', '_').lstrip('.')[:120]}-{digest}"


def _dismissal(directory: Path) -> Remedy:
    return Remedy(
        label="Delete the damaged data for good, which ends this report",
        command=f"sudo rm -r {shlex.quote(str(directory))}",
    )


def _entries(directory: Path) -> list[Path]:
    with contextlib.suppress(OSError):  # usually it does not exist
        return list(directory.iterdir())
    return []
