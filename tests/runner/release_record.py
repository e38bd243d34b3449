"""Which test files have passed in the release tier, and at which commit.

The record is committed, so that a run can go on later or on another machine. Its first line is
`candidate VERSION COMMIT`, and each other line is `FILE SECONDS COMMIT`.
"""

import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from shoal import __version__
from shoal.common.linux.synced_files import replace_file
from tests.seeds import FAILED_SEEDS

RECORD = Path("tests/release_passes.txt")


class RecordError(Exception):
    """The record cannot be used; the message says what to do."""


class Pass(NamedTuple):
    seconds: int
    commit: str


@dataclass
class Record:
    candidate: str = ""
    passes: dict[str, Pass] = field(default_factory=dict)

    def write(self) -> None:
        lines = [f"candidate {__version__} {self.candidate}\n"]
        lines += [f"{file} {p.seconds} {p.commit}\n" for file, p in sorted(self.passes.items())]
        replace_file(RECORD, "".join(lines).encode(), mode=0o644)

    def passed_files(self) -> set[str]:
        """Return the files that passed at or after the candidate, and are unchanged since."""
        changed = {
            commit: _changed_since(commit)
            for commit in {found.commit for found in self.passes.values()}
            if _is_ancestor(self.candidate, commit) and _is_ancestor(commit, "HEAD")
        }
        return {
            file
            for file, found in self.passes.items()
            if found.commit in changed and file not in changed[found.commit]
        }


def read_record() -> Record:
    """Read the record. That of another version counts as empty."""
    record = Record()
    text = RECORD.read_text("utf-8-sig", errors="replace") if RECORD.exists() else ""
    for number, line in enumerate(text.splitlines(), 1):
        match line.split():
            case ["candidate", version, _] if version != __version__:
                return Record()
            case ["candidate", _, commit]:
                record.candidate = commit
            case [file, seconds, commit] if seconds.isdecimal():
                record.passes[file] = Pass(int(seconds), commit)
            case [_, *_]:
                raise RecordError(
                    f"{RECORD}, line {number}: expected `FILE SECONDS COMMIT` in UTF-8."
                    " Correct or delete the line."
                )
    return record


def set_candidate(revision: str | None) -> Record:
    """Store the candidate. Without a revision, the record keeps its own, or gets HEAD."""
    record = read_record()
    revision = revision or record.candidate or "HEAD"
    if not _is_ancestor(revision, "HEAD"):
        raise RecordError(
            f"the candidate {revision} is not in the history of this checkout."
            " Run `git fetch --unshallow`, or choose another with --candidate COMMIT."
        )
    record.candidate = _commit(revision)
    record.write()
    return record


def tested_commit() -> str | None:
    """Return HEAD, or None if this is no clone or its files differ from HEAD."""
    if not Path(".git").exists():
        return None
    status = _git("status", "--porcelain", "--", f":!{RECORD}*", f":!{FAILED_SEEDS}")
    return None if status.returncode or status.stdout else _commit("HEAD")


def readiness(files: set[str], *, has_passed_static_checks: bool) -> str:
    """Say whether all of these test files have passed, and how to go on."""
    record = read_record()
    left = files - record.passed_files()
    age = _git("rev-list", "--count", f"{record.candidate}..HEAD").stdout.strip()
    state = (
        f"{len(files - left)} of {len(files)} test files have passed at or after the candidate"
        f" {record.candidate} ({age} commits ago). Commit {RECORD}."
    )
    if has_passed_static_checks and not left:
        return f"The release is ready: {state}"
    return (
        f"The release is not ready: {state}\n"
        "`./scripts/test --release --resume` runs the static checks and the other files."
    )


def _changed_since(commit: str) -> set[str]:
    """Return the files that were edited, or that got another seed."""
    seeds = _git("diff", "--no-color", commit, "--", str(FAILED_SEEDS)).stdout
    edited = _git("diff", "--name-only", commit).stdout.splitlines()
    return {*edited, *re.findall(r"^\+(\S+?)::", seeds, re.MULTILINE)}


def _commit(revision: str) -> str:
    return _git("rev-parse", "--short=12", f"{revision}^{{commit}}").stdout.strip()


def _is_ancestor(earlier: str, later: str) -> bool:
    return _git("merge-base", "--is-ancestor", "--", earlier, later).returncode == 0


def _git(*words: str) -> "subprocess.CompletedProcess[str]":
    command = ["git", "-c", f"safe.directory={Path.cwd()}", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)
