"""Checks out git URLs (`https://HOST/NAME.git#REF:DIRECTORY`) for contexts and ADD.

`git_access` has the credentials, and takes root's privileges from git.
"""

import asyncio
import os
import shutil
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from urllib.parse import unquote

import msgspec

from agent.build.builder.build_client import BuildClient
from agent.build.builder.sources.git_access import git_access, without_login
from agent.disk.tree_removal import remove_tree, temporary_directory
from agent.runtime.oci.rootfs import open_inside
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.git.program import FETCH, run_git
from shoal.common.linux.background_work import OUT_OF_MEMORY, Rank, ranked_program
from shoal.common.masked_text import mask_passwords
from shoal.model.errors import InvalidArgument, ResourceExhausted, Unimplemented
from shoal.model.formats.numbers import parse_bool

_TIMEOUT_SECONDS = 600.0
_PREFIXES = ("git://", "git@", "ssh://", "github.com/")
_QUERY_FIELDS = {
    "ref": ("ref", ""),
    "branch": ("ref", "refs/heads/"),
    "tag": ("ref", "refs/tags/"),
    "subdir": ("directory", ""),
    "commit": ("commit", ""),
    "checksum": ("commit", ""),
}
_QUERY_FLAGS = {"keep-git-dir": "keeps_git_directory", "submodules": "has_submodules"}


class GitRepository(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed git URL: the repository, ref and subdirectory to check out.

    Attributes:
        ref: a branch, a tag, or any other reference that the server offers.
        commit: the required prefix of the commit ID.
        keeps_git_directory: keep `.git`.
        has_submodules: also check out submodules.
    """

    address: str
    ref: str = "HEAD"
    directory: str = ""
    commit: str = ""
    keeps_git_directory: bool = False
    has_submodules: bool = True


class Checkout(msgspec.Struct, frozen=True, kw_only=True):
    """The checked-out directory of a repository, and the commit ID."""

    root: Path
    commit: str


def parse_repository(url: str) -> GitRepository | None:
    """Parse a git repository URL; None if it is not one.

    Instead of the `#REF:DIRECTORY` at the end, it may have a query such as `?branch=main`.

    Raises:
        InvalidArgument: the query is invalid.
    """
    address, _, fragment = url.partition("#")
    address, _, query = address.partition("?")
    if not url.startswith(_PREFIXES) and not (
        url.startswith(("http://", "https://")) and address.endswith(".git")
    ):
        return None
    ref, _, directory = fragment.partition(":")
    if ref.startswith("-"):
        raise InvalidArgument(f"invalid refspec: {ref}", field="remote")
    if address.startswith("github.com/"):
        address = f"https://{address}"
    repository = GitRepository(address=address, ref=ref or "HEAD", directory=directory)
    for pair in filter(None, query.split("&")):
        repository = _with_option(repository, pair)
    return repository


def _with_option(repository: GitRepository, pair: str) -> GitRepository:
    name, _, value = unquote(pair).partition("=")
    if name in _QUERY_FLAGS and (flag := parse_bool(value or "true")) is not None:
        return msgspec.structs.replace(repository, **{_QUERY_FLAGS[name]: flag})
    if name not in _QUERY_FIELDS or not value or value.startswith("-"):
        raise InvalidArgument(
            f"{mask_passwords(repository.address)}: {pair!r} is not supported: use NAME=VALUE"
            f" of {', '.join((*_QUERY_FIELDS, *_QUERY_FLAGS))}"
        )
    field, prefix = _QUERY_FIELDS[name]
    return msgspec.structs.replace(repository, **{field: prefix + value})


def parse_source(url: str) -> GitRepository | None:
    """Parse an ADD source as a git URL; `github.com/...` counts as a local path."""
    return None if url.startswith("github.com/") else parse_repository(url)


async def check_out(
    repository: GitRepository, target: Path, client: BuildClient | None = None
) -> Checkout:
    """Check the repository out into a new directory, with the credentials of a client.

    Raises:
        Unimplemented: git is not installed on this host.
        InvalidArgument: the repository, reference or directory does not exist.
    """
    if shutil.which("git") is None:
        raise Unimplemented("git build contexts need git on this host")
    await uninterrupted(asyncio.to_thread(target.parent.mkdir, parents=True, exist_ok=True))
    async with temporary_directory(target.parent) as work:
        checkout = work / "checkout"
        await uninterrupted(asyncio.to_thread(checkout.mkdir, mode=0o700))
        commit, seconds = await _fetch(repository, checkout, client)
        await uninterrupted(asyncio.to_thread(checkout.rename, target))
    await uninterrupted(asyncio.to_thread(_tidy, target, repository, seconds))
    return await asyncio.to_thread(_wanted_directory, target, repository, commit)


async def _fetch(
    repository: GitRepository, target: Path, client: BuildClient | None
) -> tuple[str, int]:
    """Fill a directory, and return the commit's ID and time."""
    async with git_access(client, repository.address, target) as (environment, launcher):
        git = partial(_git, target, environment, launcher)
        await git("init", "--quiet")
        await git("remote", "add", "--", "origin", without_login(repository.address))
        try:
            await git(*FETCH, "--depth=1", "--", "origin", repository.ref)
        except InvalidArgument:  # plain web servers do not support shallow fetches
            await git(*FETCH, "--", "origin", repository.ref)
        await git("checkout", "--quiet", "FETCH_HEAD")
        commit, seconds = (await git("log", "-1", "--format=%H 0%ct")).split()
        if not commit.startswith(repository.commit):
            raise InvalidArgument(
                f"{mask_passwords(repository.address)} has commit {commit} at {repository.ref},"
                f" not {repository.commit}"
            )
        if repository.has_submodules and (target / ".gitmodules").exists():
            try:
                await git("submodule", "--quiet", "update", "--init", "--recursive")
            except InvalidArgument as error:
                raise InvalidArgument(
                    f"{error}\nSubmodules over SSH need --ssh default; to skip them, append"
                    " ?submodules=false to the repository's URL"
                ) from error
    return commit, int(seconds)


def _tidy(target: Path, repository: GitRepository, seconds: int) -> None:
    """Remove each `.git`. For reproducibility, files get root and the commit's time."""
    waiting = [target]
    while waiting:
        path = waiting.pop()
        if not path.is_symlink() and path.is_dir():
            if not repository.keeps_git_directory:
                if path == target:
                    remove_tree(path / ".git")
                (path / ".git").unlink(missing_ok=True)  # a submodule's is a file
            waiting += path.iterdir()
        os.lchown(path, 0, 0)
        os.utime(path, (seconds, seconds), follow_symlinks=False)


def _wanted_directory(target: Path, repository: GitRepository, commit: str) -> Checkout:
    """Resolve the requested directory. Symlinks cannot escape the checkout."""
    directory = repository.directory
    try:
        descriptor = open_inside(target, f"/{directory}", os.O_PATH | os.O_DIRECTORY)
    except OSError as error:
        raise InvalidArgument(
            f"error setting git context, {directory!r} is not a directory of the repository"
        ) from error
    try:
        root = Path(os.readlink(f"/proc/self/fd/{descriptor}"))
        return Checkout(root=root, commit=commit)
    finally:
        os.close(descriptor)


async def _git(
    directory: Path, environment: Mapping[str, str], launcher: Sequence[str], *words: str
) -> str:
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS), ranked_program(Rank.BACKGROUND) as ranked:
            try:
                launcher = (*ranked.launcher, *launcher)
                return await run_git(directory, environment, *words, launcher=launcher)
            except InvalidArgument as error:
                if ranked.ran_out_of_memory():
                    raise ResourceExhausted(
                        f"git {words[0]} failed: {OUT_OF_MEMORY}"
                    ) from error
                raise
    except TimeoutError as error:
        reason = f"the repository did not respond within {_TIMEOUT_SECONDS:.0f} s"
        raise InvalidArgument(reason) from error
