"""Checks out one commit with its submodules. The git directories stay outside the checkout."""

import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from mmap import PAGESIZE
from pathlib import Path

from shoal.cli.compose.checkout import Checkout
from shoal.cli.git_job.server import JobFailed, Login, logged_in, server_failure, time_limit
from shoal.common.git.program import FETCH, GitFailed, run_git
from shoal.model.errors import InvalidArgument, ResourceExhausted
from shoal.model.git import limits
from shoal.model.git.addresses import Address
from shoal.model.git.jobs import CommitTimes, Remote

_Git = Callable[..., Awaitable[str]]
_FORMATS = {40: "sha1", 64: "sha256"}
_NEEDS_HISTORY = re.compile("not our ref|unadvertised object|shallow|couldn't find remote ref")
"""The server does not send single commits, or not this one."""
_IS_FULL = re.compile("No space left on device|unable to write (file|symlink)")
_LFS_POINTER = b"version https://git-lfs.github.com/spec/"
_SUBMODULE_ADVICE = (
    "A submodule on the source's server needs access for the source's key or token. With a key,"
    " it also needs a relative URL in .gitmodules, such as ../lib.git, or an SSH URL. At GitHub"
    " a deploy key reads only one repository: run `shoal git add` with the https:// URL and"
    " --token-stdin. A submodule on another server must be public, with an https:// URL"
)


async def check_out(remote: Remote, branch: str, commit: str, scratch: Path) -> Checkout:
    """Check a commit out. No credential is left in `scratch` afterwards."""
    root = scratch / "checkout"
    root.mkdir()
    with logged_in(remote, scratch) as login:
        fetcher = _Fetcher(login, scratch)
        try:
            async with time_limit(limits.FETCH_SECONDS, f"the fetch of {remote.url}"):
                await fetcher.check_out(login.address, branch, commit, root)
        except GitFailed as error:
            if not _IS_FULL.search(error.reason):
                raise InvalidArgument(f"cannot check out {commit}: {error.reason}") from error
            raise _too_large() from error
    return Checkout(root, tuple(fetcher.lfs_pointers))


def _too_large() -> ResourceExhausted:
    return ResourceExhausted(
        f"the commit is over the limit of {limits.SCRATCH_FILES:,} files, or of"
        f" {limits.SCRATCH_BYTES >> 20} MiB for its download and its files, each of which takes"
        f" at least {PAGESIZE >> 10} KiB: move files into an image or a volume, or deploy with"
        " `shoal deploy`"
    )


async def commit_times(remote: Remote, commits: Sequence[str], scratch: Path) -> CommitTimes:
    """Fetch commits without their history, and without their files if the server can."""
    object_format, directory = _object_format(commits), scratch / "commits"
    directory.mkdir()  # git refuses `scratch`, which belongs to root
    with logged_in(remote, scratch) as login:
        git = partial(login.git, login.address, directory)
        try:
            async with time_limit(limits.POLL_SECONDS, f"the poll of {remote.url}"):
                await git("init", "--quiet", "--template=", object_format)
                await git("remote", "add", "--", "origin", remote.url)
                await git(*FETCH, "--depth=1", "--filter=tree:0", "--", "origin", *commits)
                listed = await git("rev-list", "--no-walk", "--timestamp", *commits)
        except GitFailed as error:
            raise server_failure(login.address, error) from error
    rows = map(str.split, listed.splitlines())
    return CommitTimes({commit: int(seconds) for seconds, commit in rows})


def _object_format(commits: Sequence[str]) -> str:
    """Check the IDs of commits, and return the option of `git init` for them."""
    for commit in commits or ("",):
        if len(commit) not in _FORMATS or not re.fullmatch("[0-9a-f]+", commit):
            raise InvalidArgument(f"{commit!r} is not the ID of a commit")
    return f"--object-format={_FORMATS[len(commits[0])]}"


async def file_objects(checkout: Checkout) -> dict[str, str]:
    """Return the mode and object ID of each file by its path, also of submodules."""
    listed = await run_git(
        checkout.root, {}, "ls-files", "-z", "--stage", "--recurse-submodules"
    )
    rows = (entry.partition("\t") for entry in listed.split("\0")[:-1])
    return {path: content for content, _, path in rows}


class _Fetcher:
    """Follows submodules itself, to decide for each URL whether it gets the credential."""

    def __init__(self, login: Login, scratch: Path) -> None:
        self.lfs_pointers: list[Path] = []
        self._login = login
        self._files = 0
        self._git_directories = (scratch / f"git{number}" for number in count())

    async def check_out(self, address: Address, branch: str, commit: str, tree: Path) -> None:
        git = partial(self._login.git, address, tree)
        await git(
            *("init", "--quiet", "--template=", _object_format([commit])),
            f"--separate-git-dir={next(self._git_directories)}",
        )
        await git("remote", "add", "--", "origin", address.url)
        await _fetch(git, address, branch, commit)
        self._files += (await git("ls-tree", "-r", "-z", "--name-only", commit)).count("\0")
        if self._files > limits.SCRATCH_FILES:
            raise _too_large()
        await git("checkout", "--quiet", "--detach", commit)
        in_lfs = (await git("ls-files", "-z", ":(attr:filter=lfs)")).split("\0")[:-1]
        self.lfs_pointers += filter(_is_lfs_pointer, (tree / name for name in in_lfs))
        for path, url, pinned in await _submodules(git, tree):
            try:
                await self.check_out(self._allowed(address, url), "*", pinned, tree / path)
            except JobFailed as error:
                is_denied = error.result.is_denied
                message = f"submodule {path}: {error}" + f". {_SUBMODULE_ADVICE}" * is_denied
                is_temporary = error.result.is_temporary and not is_denied
                raise JobFailed(message, is_temporary=is_temporary) from error

    def _allowed(self, parent: Address, url: str) -> Address:
        try:
            address = parent.join(url)
        except InvalidArgument as error:
            raise JobFailed(str(error), is_temporary=False, is_denied=True) from error
        own = self._login.address
        if address.server.scheme == "ssh" and address.server != own.server:
            if (own.server.scheme, own.server.host) == ("https", address.server.host):
                path = address.path.lstrip("/")
                return self._allowed(own, f"{own.url.removesuffix(own.path)}/{path}")
            message = f"the source has no key for {address.url}"
            raise JobFailed(message, is_temporary=False, is_denied=True)
        return address


async def _fetch(git: _Git, address: Address, branch: str, commit: str) -> None:
    """Fetch only the commit if the server allows that, or else the history of its branch."""
    try:
        try:
            await git(*FETCH, "--depth=1", "--", "origin", commit)
        except GitFailed as error:
            if not _NEEDS_HISTORY.search(error.reason):
                raise
            await git(*FETCH, "--", "origin", f"refs/heads/{branch}:refs/fetched/{branch}")
    except GitFailed as error:
        if _IS_FULL.search(error.reason):
            raise
        raise server_failure(address, error) from error
    if not await git("rev-list", "--ignore-missing", "--no-walk", commit):
        raise JobFailed(f"{address.url} does not have commit {commit}", is_temporary=True)


async def _submodules(git: _Git, tree: Path) -> list[tuple[str, str, str]]:
    """Return the path, URL and commit of those that `git clone --recursive` would fetch."""
    if not (tree / ".gitmodules").is_file():
        return []
    await git("config", "submodule.active", ".")  # so that binds know their tracked files
    listed = await git("config", "-z", "--blob=HEAD:.gitmodules", "--list")
    settings = dict(entry.partition("\n")[::2] for entry in listed.split("\0"))
    staged = await git("ls-files", "-z", "--stage")
    links = re.findall(r"(?:^|\0)160000 (\w+) 0\t([^\0]+)", staged)
    names = {path: key[:-5] for key, path in settings.items() if key.endswith(".path")}
    return [
        (path, settings.get(f"{names[path]}.url", ""), commit)
        for commit, path in links
        if path in names and settings.get(f"{names[path]}.update") != "none"
        if (tree / path).resolve() == tree / path
    ]


def _is_lfs_pointer(path: Path) -> bool:
    if path.is_symlink() or not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(_LFS_POINTER)) == _LFS_POINTER
