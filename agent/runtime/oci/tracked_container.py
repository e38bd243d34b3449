"""The in-memory state that `runtime` keeps for a container."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path

from agent.runtime.oci.attach import StdioConnection
from agent.runtime.oci.deadlines import call_deadline
from agent.runtime.oci.oci_program import OciProgram
from agent.runtime.oci.pidfd import Process, ProcessID
from agent.runtime.runtime import Bundle, Exit


class TrackedContainer:
    """A container that this agent created or adopted, with its OCI runtime (runc or crun)."""

    def __init__(self, bundle: Bundle, program: OciProgram) -> None:
        linux = bundle.spec.get("linux", {})
        self.id = bundle.id
        self.program = program
        self.remote_mounts = bundle.remote_mounts
        self.root = Path(bundle.spec.get("root", {}).get("path", bundle.directory))
        self.directory = bundle.directory
        self.cgroup: str = linux.get("cgroupsPath", "")
        kinds = {space["type"] for space in linux.get("namespaces", ()) if "path" not in space}
        self.has_pid_namespace = "pid" in kinds
        self.stdio = StdioConnection(
            bundle.directory, stdin=bundle.stdin, half_close=bundle.stdin and bundle.stdin_once
        )
        self.init: Process | None = None
        self.conmon: Process | None = None
        self.killed_probes: list[ProcessID] = []
        self.oom_kills: tuple[int, datetime] | None = None  # the count, and when it was new
        self.started = False
        self.exit: Exit | None = None
        self.ended = asyncio.Event()

    def close(self) -> None:
        self.stdio.close()
        for process in (self.init, self.conmon):
            if process is not None:
                process.close()

    def pids(self) -> list[int]:
        """Return the pids of its init and its conmon, unless they have exited."""
        return [held.pid for held in (self.init, self.conmon) if held and not held.ended]

    @asynccontextmanager
    async def deadline(
        self, action: str, pids: Callable[[], Iterable[int]] = tuple
    ) -> AsyncIterator[None]:
        """Limit a call for this container. One that waits for a file server may well sleep."""
        what = f"{self.program.name} {action} of container {self.id}"
        async with call_deadline(what, tuple if self.remote_mounts else pids):
            yield
