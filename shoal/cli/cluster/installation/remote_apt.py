"""Runs apt and dpkg on a host: without prompts, waiting for their locks, reporting causes."""

import asyncio
import re
from collections.abc import Sequence

from shoal.cli.apt_locks import (
    LOCK_SECONDS,
    RETRY_SECONDS,
    WAIT_VARIABLE,
    lock_obstacle,
)
from shoal.cli.client.remote_host import RemoteHost
from shoal.cli.cluster.progress import HostProgress
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition

_TIMED_OUT = 124
_LINES = 12
# With a file as its output, dpkg also finishes if the connection is lost.
_RUN = """
export DEBIAN_FRONTEND=noninteractive APT_LISTCHANGES_FRONTEND=none NEEDRESTART_SUSPEND=1
umask 022; log=$(mktemp) || exit
"$@" >"$log" 2>&1 </dev/null; status=$?
exec <"$log"; rm "$log"; cat; exit $status
"""
# wireguard-tools recommends a kernel, so recommended packages are left out.
_INSTALL = (
    *("apt-get", "install", "-qy", "--no-install-recommends", "--no-remove"),
    *("-o", "Dpkg::Use-Pty=0", "-o", "Dpkg::Options::=--force-confold"),
)
_ROUTINE = re.compile(
    r"(Reading|Building|Solving|Selecting|Preparing|Unpacking|Setting up|Processing|Fetched"
    r"|Need to get|After this|Get:|Hit:|Ign:|\(Reading|\d+ upgraded)"
)


class RemoteApt:
    """The package manager of one host; `detail` says what is being installed."""

    def __init__(self, host: RemoteHost, progress: HostProgress, detail: str) -> None:
        self._host = host
        self._progress = progress
        self._detail = detail

    async def install(self, *arguments: str) -> None:
        """Install packages. The package lists are updated only if they do not suffice."""
        await self._wait_for_cloud_init()
        status, output = await self._run((*_INSTALL, *arguments))
        if status and "dpkg was interrupted" in output:
            await self.configure()
            status, output = await self._run((*_INSTALL, *arguments))
        notes = ""
        if status and "Sub-process /usr/bin/dpkg" not in output:
            _, updated = await self._run(("apt-get", "update", "-q"))
            notes = "\n".join(re.findall(r"^[EW]: .*", updated, re.MULTILINE)[:3])
            status, output = await self._run((*_INSTALL, *arguments))
        if status:
            cause = _cause(output) + (
                f"\n  apt-get update said:{_cause(notes)}" if notes else ""
            )
            raise _failure(f"apt-get could not install {self._detail}", cause)

    async def unpack(self, path: str) -> None:
        """Replace a package's files; `configure` completes that."""
        status, output = await self._run(("dpkg", "--unpack", path))
        if status:
            raise _failure(f"dpkg could not unpack {self._detail}", _cause(output))

    async def configure(self) -> bool:
        """Complete interrupted installations. Return False if they lack dependencies."""
        status, output = await self._run(
            ("dpkg", "--force-confold", "--configure", "--pending")
        )
        if status and "dependency problems" not in output:
            raise _failure(f"dpkg could not set up {self._detail}", _cause(output))
        return not status

    async def run_shoal_install(self, *flags: str, seconds: int) -> None:
        """Run `shoal install` with a time limit, which excludes the wait for a lock."""
        limited = ("env", f"{WAIT_VARIABLE}=no", "timeout", str(seconds))
        status, output = await self._run((*limited, "shoal", "install", "--yes", *flags))
        if status == _TIMED_OUT:
            raise FailedPrecondition(
                f"it did not finish within {seconds} s. Check the host's DNS and its access to"
                " the package archives."
            )
        if status:
            raise FailedPrecondition(f"it failed with status {status}:{_cause(output)}")

    async def _wait_for_cloud_init(self) -> None:
        """At the first boot, cloud-init rewrites apt's sources and then runs apt itself."""
        said = await self._host.attempt(("cloud-init", "status"), as_root=True)
        if b"status: running" in said.output:
            self._progress.step(self._host.name, "Waiting", "for cloud-init to finish")
            wait = ("timeout", str(LOCK_SECONDS), "cloud-init", "status", "--wait")
            await self._host.attempt(wait, as_root=True)  # apt can work although it failed

    async def _run(self, argv: Sequence[str]) -> tuple[int, str]:
        """Retry while a lock is held."""
        self._progress.step(self._host.name, "Installing", self._detail)
        since = monotonic()
        while True:
            done = await self._host.attempt(("sh", "-c", _RUN, "sh", *argv), as_root=True)
            output = done.output.decode(errors="replace") + done.errors
            if not done.status or not (obstacle := lock_obstacle(output, since)):
                self._progress.step(self._host.name, "Installing", self._detail)
                return done.status, output
            self._progress.step(self._host.name, "Waiting", obstacle)
            await asyncio.sleep(RETRY_SECONDS)


def _cause(output: str) -> str:
    lines = [line for line in output.splitlines() if line.strip() and not _ROUTINE.match(line)]
    return "".join(f"\n    {printable(line)}" for line in lines[-_LINES:])


def _failure(what: str, cause: str) -> FailedPrecondition:
    return FailedPrecondition(f"{what}:{cause}\n  Fix that, and run the command again.")
