"""Queries Git for the tracked files of a directory. Blocking."""

import os
import subprocess
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from shutil import which

from shoal.model.errors import FailedPrecondition

ENV_FILES = (".env", ".env.*", "*.env")
"""Names of files that usually have secrets, and are in no repository."""
_NO_REPOSITORY = b"not a git repository"


def tracked_files(project: Path, path: Path) -> frozenset[str] | None:
    """Return the tracked files at or below a path, relative to it; "" is the path itself.

    Only the project's repository counts, so one that an app keeps in its data directory is
    ignored. Both paths must have symlinks resolved.

    Returns:
        None if there is no repository or git is not installed.
    """
    return _listed(project, path, "--recurse-submodules")


def untracked_paths(project: Path, path: Path) -> list[Path] | None:
    """Like `tracked_files`, but return the topmost paths that have no tracked file."""
    names = _listed(project, path, "--others", "--directory")
    return None if names is None else [path / name for name in sorted(names)]


def is_tracked(project: Path, file: Path) -> bool:
    """Whether the project's own repository has a file, or what its symlink points to."""
    project, file = project.resolve(), file.resolve()
    top = _work_tree(project)
    return (
        top is not None and top in file.parents and "" in (tracked_files(project, file) or ())
    )


def is_env_file(name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in ENV_FILES)


def _listed(project: Path, path: Path, *options: str) -> frozenset[str] | None:
    if (top := _deciding_work_tree(project, path)) is None:
        return None
    done = _git(top, ["ls-files", "-z", *options], path)
    if _NO_REPOSITORY in done.stderr.lower():
        return None
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip()
        raise FailedPrecondition(f"git cannot list the files of {path}: {reason}")
    prefix = "" if path == top else f"{path.relative_to(top)}/"
    names = os.fsdecode(done.stdout).split("\0")[:-1]
    return frozenset(name[len(prefix) :] for name in names if f"{name}/".startswith(prefix))


def has_history(project: Path, path: Path) -> bool:
    """Whether a commit has ever had a file at or below a path."""
    top = _deciding_work_tree(project, path)
    return top is not None and bool(_git(top, ["rev-list", "-1", "HEAD"], path).stdout)


def has_uncommitted_changes(path: Path) -> bool:
    """Whether tracked files at or below a path differ from the last commit, or may do so."""
    if (top := _work_tree(path)) is None:
        return True
    # `git status` may run filters that the repository's owner has configured: never as root.
    owner = (top / ".git").lstat() if os.geteuid() == 0 else None
    try:
        done = _git(top, ["status", "--porcelain", "--untracked-files=no"], path, owner)
    except PermissionError:
        return True
    return bool(done.returncode or done.stdout)


def _deciding_work_tree(project: Path, path: Path) -> Path | None:
    top = _work_tree(project)
    if top is None or not path.is_relative_to(top):
        top = _work_tree(path)
    return top if which("git") else None


def _work_tree(path: Path) -> Path | None:
    folders = (path, *path.parents)
    return next((folder for folder in folders if os.path.lexists(folder / ".git")), None)


def _git(
    top: Path, words: Sequence[str], path: Path, user: os.stat_result | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Run git. With `--git-dir` it accepts a repository of another user, as under sudo."""
    options = ("--git-dir=.git", "--work-tree=.", "--literal-pathspecs", "--no-optional-locks")
    # When a Git hook runs the deploy, GIT_* variables point to its repository and index.
    environment = {name: text for name, text in os.environ.items() if name[:4] != "GIT_"}
    is_other_user = user is not None and user.st_uid != os.geteuid()
    return subprocess.run(
        ["git", *options, "-c", "core.fsmonitor=", *words, "--", path.relative_to(top)],
        cwd=top,
        env=environment | {"LC_ALL": "C"} | ({"HOME": "/nonexistent"} if is_other_user else {}),
        user=user.st_uid if user and is_other_user else None,
        group=user.st_gid if user and is_other_user else None,
        extra_groups=[] if is_other_user else None,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
