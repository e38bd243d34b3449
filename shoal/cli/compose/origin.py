"""Reads from Git where a project comes from: its repository and its commit.

Managers use the repository to detect app name collisions.
"""

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

from shoal.model.apps.records import Commit, ProjectOrigin

_GIT_SECONDS = 5


def project_origin(directory: Path) -> ProjectOrigin:
    """Return the project's directory and repository. This blocks while it runs git."""
    repository = ""
    if remote := _git(directory, "remote", "get-url", "origin"):
        prefix = _git(directory, "rev-parse", "--show-prefix")
        repository = f"{repository_name(remote)}/{prefix}".rstrip("/")
    text = str(directory).encode(errors="replace").decode()
    return ProjectOrigin(directory=text, repository=repository)


def project_commit(directory: Path) -> Commit | None:
    """Return the checked-out commit, if there is one. This blocks while it runs git.

    Untracked files count as changes, since a build sends them too.
    """
    words = ("log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H%x00%an%x00%s")
    if not (head := _git(directory, *words)):
        return None
    identity, author, message = head.split("\0", 2)
    status = ("--no-optional-locks", "status", "--porcelain", "--untracked-files=normal", ".")
    is_dirty = bool(_git(directory, *status))
    return Commit(id=identity, message=message, author=author, is_dirty=is_dirty)


def ignored_overrides(directory: Path, files: Sequence[str]) -> tuple[str, ...]:
    """Return the Compose files after the first that Git ignores. This blocks while it runs git.

    If Git ignores the first one too, the project is not part of the repository around it.
    """

    def is_ignored(name: str) -> bool:
        return bool(_git(directory, "check-ignore", "--", name))

    ignored = tuple(filter(is_ignored, files[1:]))
    return () if ignored and is_ignored(files[0]) else ignored


def repository_name(remote: str) -> str:
    """Return host and path of a remote: the same for SSH and HTTPS, and without credentials.

    >>> repository_name("https://ci:token@GitHub.com/acme/shop.git")
    'github.com/acme/shop'
    >>> repository_name("git@github.com:acme/shop"), repository_name("ssh://git@lab:22/a/b/")
    ('github.com/acme/shop', 'lab/a/b')
    """
    _, has_scheme, address = remote.rpartition("://")
    address = address.rpartition("@")[2].partition("?")[0]
    address = re.sub(r":\d+/" if has_scheme else r":/?", "/", address, count=1)
    return address.rstrip("/").removesuffix(".git").lower()


def _git(directory: Path, *words: str) -> str:
    """Return the output of a git command; empty if it fails or git is missing.

    Without Git, the directory alone identifies the project.
    """
    if not any(os.path.lexists(folder / ".git") for folder in (directory, *directory.parents)):
        return ""  # on a Mac without git, the command would open an installer
    try:
        done = subprocess.run(
            ["git", "-C", directory, *words],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=True,
            timeout=_GIT_SECONDS,
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout.decode(errors="replace").strip()
