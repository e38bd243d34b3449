"""The host's `git`, without the configuration of the host's users, hooks or local remotes."""

import asyncio
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from shoal.common.aio.child_processes import child_process
from shoal.common.masked_text import mask_passwords
from shoal.model.errors import ErrorCode, InvalidArgument

FETCH = ("fetch", "--quiet", "--no-tags", "--no-recurse-submodules")
_OPTIONS = ("-c", "core.hooksPath=/dev/null", "-c", "protocol.file.allow=never")
_ENVIRONMENT = {
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_TERMINAL_PROMPT": "0",
    "HOME": "/nonexistent",
    "LC_ALL": "C.UTF-8",
}
_NOT_CONNECTED = ("Failed to connect", "Could not resolve host", "Connection timed out")


class GitFailed(InvalidArgument):
    """Git has failed; `reason` is what it printed."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"error fetching: {reason}")
        self.reason = reason
        if any(sign in reason for sign in _NOT_CONNECTED):
            self.code = ErrorCode.UNREACHABLE


async def run_git(
    directory: Path, environment: Mapping[str, str], *words: str, launcher: Sequence[str] = ()
) -> str:
    """Run git, through the command `launcher` if there is one, and return its output."""
    async with child_process(
        *(*launcher, "git", *_OPTIONS, *words),
        cwd=directory,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        umask=0o022,  # files get the modes 644 and 755
        env={"PATH": os.environ["PATH"], **_ENVIRONMENT, **environment},
    ) as git:
        stdout, stderr = await git.communicate()
    if git.returncode != 0:
        raise GitFailed(mask_passwords(stderr.decode(errors="replace").strip()))
    return os.fsdecode(stdout)


def authorization_settings(server: str, authorization: str) -> dict[str, str]:
    """Return the settings that send a header to `SCHEME://HOST[:PORT]/`, and nowhere else."""
    return {
        f"http.{server}.extraHeader": f"Authorization: {authorization}",
        f"http.{server}.followRedirects": "false",  # git would send the header there, too
    }


def settings_variables(settings: Mapping[str, str]) -> dict[str, str]:
    """Return settings as environment variables, which are in no file or command line."""
    variables = {"GIT_CONFIG_COUNT": str(len(settings))}
    for number, (name, value) in enumerate(settings.items()):
        variables |= {f"GIT_CONFIG_KEY_{number}": name, f"GIT_CONFIG_VALUE_{number}": value}
    return variables
