"""Runs git on a project's repository, whoever owns it. Blocking.

Git refuses another user's repository because its configuration can name programs. Shoal names
the repository itself, which skips that check, and turns off all of those programs.
"""

import os
import subprocess
from collections.abc import Collection
from pathlib import Path

from shoal.model.errors import FailedPrecondition

_SECONDS = 120
_REPOSITORY_ENTRIES = frozenset({"HEAD", "index", "objects", "refs"})
_OPTIONS = ("--git-dir=.git", "--work-tree=.", "--no-pager", "--no-optional-locks")
_NO_PROGRAMS = ("-c", "core.fsmonitor=", "-c", f"core.hooksPath={os.devnull}")
_NO_FETCHES = {"GIT_ALLOW_PROTOCOL": "none", "GIT_NO_LAZY_FETCH": "1"}
"""A partial clone would fetch a missing object, with the repository's own SSH command."""
_OWN_CONFIGURATION = ("GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM", "GIT_CONFIG_NOSYSTEM")


class GitUnanswered(FailedPrecondition):
    """A folder is in a repository that git cannot read. That never means "no repository"."""


def work_tree(path: Path) -> Path | None:
    """Return the top of the repository around a path, without running git."""
    return next(filter(has_repository, (path, *path.parents)), None)


def has_repository(folder: Path) -> bool:
    """Whether a folder is the top of a repository, which may be damaged or unreadable."""
    try:
        return not _REPOSITORY_ENTRIES.isdisjoint(os.listdir(folder / ".git"))
    except OSError:  # in a worktree or a submodule, `.git` is a file
        return os.path.lexists(folder / ".git")


def run_git(
    top: Path, *words: str, statuses: Collection[int] = (0,)
) -> subprocess.CompletedProcess[bytes]:
    """Run a command that only reads. `statuses` are the exit statuses that are an answer.

    Raises:
        GitUnanswered: git is missing, takes too long, or fails.
    """
    try:
        done = subprocess.run(
            ["git", *_OPTIONS, *_NO_PROGRAMS, *words],
            cwd=top,
            env=_environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
            timeout=_SECONDS,
        )
    except FileNotFoundError as error:
        raise GitUnanswered(
            f"{top} is a Git repository, but git is not installed. Install git"
        ) from error
    except OSError as error:
        raise unreadable(top, error.strerror or str(error)) from error
    except subprocess.TimeoutExpired as error:
        raise unreadable(top, f"no answer in {_SECONDS} seconds") from error
    if done.returncode not in statuses:
        raise unreadable(top, complaint(done))
    return done


def complaint(done: subprocess.CompletedProcess[bytes]) -> str:
    lines = done.stderr.decode(errors="replace").strip().splitlines()
    return lines[-1] if lines else f"exit status {done.returncode}"


def unreadable(top: Path, reason: str) -> GitUnanswered:
    return GitUnanswered(
        f"git cannot read the repository in {top} ({reason}). Repair it, or use a new clone"
    )


def _environment() -> dict[str, str]:
    """When a Git hook runs the deploy, GIT_* variables point to its repository and index."""
    environment = {
        name: text
        for name, text in os.environ.items()
        if not name.startswith("GIT_") or name in _OWN_CONFIGURATION
    }
    return environment | _NO_FETCHES | {"LC_ALL": "C"}
