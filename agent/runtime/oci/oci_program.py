"""The base class for the OCI runtime programs runc and crun.

Both take the same commands. The subclasses differ in how they start a created container, how
they adapt an exec, and how they word errors. Called by `runtime`, `execution` and `probes`.
"""

import asyncio
import shutil
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from agent.runtime.oci.deadlines import call_deadline
from agent.runtime.oci.program_copy import ProgramCopy
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.aio.child_processes import child_process
from shoal.common.host.oci_runtimes import find_runtime
from shoal.common.linux.process_files import process_file
from shoal.model.errors import Conflict, FailedPrecondition, Internal

NOT_FOUND = 127
NOT_EXECUTABLE = 126
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
FIFO = "exec.fifo"

_KILL_SECONDS = 10.0
_MAX_POLLS = 50
_PAUSE_ATTEMPTS = 5
_CREATE = "failed to create task for container: failed to create shim task: "


class OciProgram(ABC):
    """An OCI runtime program. Its state is in `root`, a directory that a reboot empties.

    Attributes:
        name: the program name, also its value for `docker run --runtime`.
        init: the process name prefix of a created container's init, before its exec.
    """

    name: ClassVar[str]
    init: ClassVar[str]

    def __init__(self, root: Path, copies: Path | None = None) -> None:
        self.root = root
        self._copy = ProgramCopy(copies / self.name) if copies else None

    @property
    def path(self) -> str:
        """The path of the runc or crun binary to run; empty if it is not installed."""
        installed = find_runtime(self.name)
        return self._copy.path_for(installed) if installed and self._copy else installed

    def last_started(self, container: str) -> int:
        """Return when this program created or started the container; 0 if unknown."""
        try:
            return self._state(container).stat().st_mtime_ns
        except FileNotFoundError:
            return 0

    def awaits_start(self, container: str) -> bool:
        """Whether the container was created and not started yet."""
        return self._fifo(container).exists()

    @abstractmethod
    async def start(self, container: str, released: asyncio.Event) -> None:
        """Start a created container's command; set `released` once init is signaled."""

    def container_config(self, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Adapt a container's OCI configuration to this program. Blocking."""
        return config

    def adapts_exec(self, process: Mapping[str, Any]) -> bool:
        """Whether an exec's process needs `exec_process`."""
        return False

    def exec_process(self, process: Mapping[str, Any], root: Path) -> Mapping[str, Any]:
        """Adapt an exec's process to this program; `root` is the container's root. Blocking."""
        return process

    @abstractmethod
    def reason(self, output: str, action: str, process: Mapping[str, Any]) -> str:
        """Return why an action (`create` or `exec`) failed, from the program's output.

        Uses runc's wording, because Docker clients match it.
        """

    def remove_state(self, container: str) -> None:
        """Remove the state of an exited container whose cgroups are gone."""
        shutil.rmtree(self._state(container), ignore_errors=True)

    async def delete(self, container: str) -> None:
        await self._command("delete", "--force", container)

    async def pause(self, container: str) -> None:
        """Freeze a container. runc gives up, and thaws it, if a CPU limit delays that."""
        for attempts_left in reversed(range(_PAUSE_ATTEMPTS)):
            try:
                await self._command("pause", container)
            except Internal as error:
                if not attempts_left or "unable to freeze" not in str(error):
                    raise
            else:
                return

    async def update(self, container: str, resources: Mapping[str, Any]) -> None:
        body = msgspec.json.encode(resources)
        await self._command("update", "--resources", "-", container, stdin=body)

    def check_installed(self, container: str) -> None:
        """Raise `FailedPrecondition` if this OCI runtime is no longer installed."""
        if not self.path:
            raise FailedPrecondition(
                f"container {container} was created by {self.name}, which is not installed"
                " any more: install it again, or restart the container"
            )

    def create_failure(self, output: str, process: Mapping[str, Any]) -> RuntimeFailure:
        """Return Docker's error, with exit code, for a container that could not be created."""
        text = self.reason(output, "create", process)
        return RuntimeFailure(
            f"{_CREATE}OCI runtime create failed: {text}: unknown", exit_code=exit_code(text)
        )

    def exec_failure(self, output: str, process: Mapping[str, Any]) -> RuntimeFailure:
        """Return Docker's error, with exit code, for an exec that could not start."""
        text = self.reason(output, "exec", process)
        return RuntimeFailure(
            f"OCI runtime exec failed: {text}: unknown", exit_code=exit_code(text)
        )

    def _state(self, container: str) -> Path:
        return self.root / container

    def _fifo(self, container: str) -> Path:
        return self._state(container) / FIFO

    async def _command(self, *words: str, stdin: bytes | None = None) -> None:
        """Run a runc or crun subcommand; on failure, raise an error with the reason."""
        self.check_installed(words[-1])
        async with child_process(
            self.path,
            "--root",
            str(self.root),
            *words,
            stdin=asyncio.subprocess.DEVNULL if stdin is None else asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            env=ENVIRONMENT,
            kill_seconds=_KILL_SECONDS,
        ) as process:
            what = f"{self.name} {words[0]} of container {words[-1]}"
            async with call_deadline(what, lambda: [process.pid]):
                _, err = await process.communicate(stdin)
        if process.returncode:
            raise self._command_error(words, err.decode(errors="replace").strip().splitlines())

    def _command_error(self, words: tuple[str, ...], output: list[str]) -> Exception:
        text = self.reason(output[-1] if output else "no reason given", words[0], {})
        if "does not exist" in text or "not running" in text or "not paused" in text:
            return Conflict(f"container {words[-1]}: {text}")
        return Internal(f"{self.name} {words[0]} failed for container {words[-1]}: {text}")


def exit_code(text: str) -> int:
    """Return the exit code of `docker run`: 127 not found, 126 not executable, else 128."""
    output = text.lower()
    if "executable file not found" in output or "no such file or directory" in output:
        return NOT_FOUND
    if "permission denied" in output or "is a directory" in output:
        return NOT_EXECUTABLE
    return 128


async def wait_for_exec(pid: int, before: str) -> None:
    """Wait until the init has executed the container's command.

    The kernel has no event for the exec, so this polls the process name until it no longer
    starts with `before`. One poll is nearly always enough.
    """
    for _ in range(_MAX_POLLS):
        if not process_file(pid, "comm").startswith(before):
            return
        await asyncio.sleep(0.001)
