"""Keeps a project that the cluster deploys from git from reading anything but its checkout.

Whatever opens a path that a project names calls `check_readable` first.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path

from msgspec import Struct

from shoal.model.errors import InvalidArgument


class Checkout(Struct, frozen=True):
    """A checked-out commit.

    Attributes:
        lfs_pointers: the files that only stand in for one in Git LFS.
        read: collects the paths that are checked.
    """

    root: Path
    lfs_pointers: tuple[Path, ...] = ()
    read: set[Path] = set()


_current: ContextVar[Checkout | None] = ContextVar("checkout", default=None)


@contextmanager
def confined_to(checkout: Checkout) -> Iterator[None]:
    token = _current.set(checkout)
    try:
        yield
    finally:
        _current.reset(token)


def is_confined() -> bool:
    return _current.get() is not None


def check_readable(
    path: Path, name: str, ignores: Callable[[str], bool] = lambda _: False
) -> None:
    """Refuse a path that resolves outside the checkout, or has content that was not fetched.

    `ignores` is true for the paths below a directory that will not be read.
    """
    if (checkout := _current.get()) is None:
        return
    checkout.read.add(path)
    real = Path(os.path.realpath(path))
    if not real.is_relative_to(checkout.root):
        raise InvalidArgument(
            f"{name} leads out of the repository, and a deploy from git reads nothing else:"
            " commit the file, or store its content with `shoal env set` or `shoal secret set`"
        )
    for pointer in checkout.lfs_pointers:
        if pointer.is_relative_to(real) and not ignores(str(pointer.relative_to(real))):
            raise InvalidArgument(
                f"{pointer.relative_to(checkout.root)} is in Git LFS, which a deploy from git"
                " does not fetch: commit the file itself, or add it to .dockerignore if only a"
                " build would get it"
            )
