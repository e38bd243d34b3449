"""Makes sure that the result of a release check belongs to one commit."""

import subprocess
from pathlib import Path


class CheckoutError(Exception):
    """The files are not those of one commit; the message says what to do."""


def clean_commit() -> str:
    """Return HEAD, if the checkout has no changed or new files."""
    if not Path(".git").exists():
        raise CheckoutError("a release check needs a git clone, with its history")
    if changes := _git("status", "--short", "--untracked-files=normal"):
        raise CheckoutError(
            f"a release check runs on one commit; commit or remove these changes:\n{changes}"
        )
    return _git("rev-parse", "HEAD")


def check_unchanged(commit: str) -> None:
    """Raise if HEAD has moved from this commit, or a tracked file differs from it."""
    head = _git("rev-parse", "HEAD")
    changes = _git("diff", "--name-only", commit) or (head != commit and f"HEAD is now {head}")
    if changes:
        raise CheckoutError(
            f"this run does not count for commit {commit}, because the checkout changed"
            f" while it ran; run the release check again:\n{changes}"
        )


def _git(*words: str) -> str:
    # The tests run as root, often in a clone that belongs to another user.
    command = ["git", "-c", f"safe.directory={Path.cwd()}", *words]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise CheckoutError("a release check needs git; install it") from None
    if done.returncode != 0:
        raise CheckoutError(f"`git {' '.join(words)}` failed: {done.stderr.strip()}")
    return done.stdout.rstrip()
