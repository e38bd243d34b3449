"""Commands to the volume engine's monitor, in the QEMU Machine Protocol (QMP).

Each command has its own connection, so a cancelled one leaves no state behind. A command that
changes the block graph waits for the writes in flight, and with it the whole monitor.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from agent.replication.data_path import DataPathError
from agent.replication.qemu.polling import poll_pauses
from agent.replication.qemu.unix_sockets import connected
from shoal.common.random_values import new_hex_id


class Job(msgspec.Struct, frozen=True, rename="kebab"):
    """A background job of the volume engine."""

    id: str
    status: str
    current_progress: int
    total_progress: int
    error: str = ""

    @property
    def has_ended(self) -> bool:
        return self.status == "concluded"


class Monitor:
    """The monitor at one socket. It serves one connection at a time."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self._turn = asyncio.Lock()

    async def run(self, command: str, arguments: Mapping[str, Any] | None = None) -> Any:
        """Run a command and return its result."""
        async with self._turn, connected(self._socket, "the volume engine") as (reader, writer):
            request = new_hex_id()  # the answer to a cancelled command may still arrive
            writer.write(b'{"execute":"qmp_capabilities"}\n')
            message = {"execute": command, "arguments": arguments or {}, "id": request}
            writer.write(msgspec.json.encode(message) + b"\n")
            answer: dict[str, Any] = {}
            while answer.get("id") != request:
                answer = msgspec.json.decode(await reader.readuntil())
        if "error" in answer:
            raise DataPathError(f"{command} failed: {answer['error']['desc']}")
        return answer["return"]

    async def nodes(self) -> dict[str, Any]:
        """Return the block nodes by name."""
        found = await self.run("query-named-block-nodes", {"flat": True})
        return {node["node-name"]: node for node in found}

    async def exports(self) -> set[str]:
        return {export["id"] for export in await self.run("query-block-exports")}

    async def job(self, name: str) -> Job | None:
        jobs = msgspec.convert(await self.run("query-jobs"), list[Job])
        return next((job for job in jobs if job.id == name), None)

    async def finish_job(self, name: str) -> str:
        """Wait for a job if it exists, dismiss it, and return its error."""
        pauses = poll_pauses()
        while (job := await self.job(name)) is not None:
            if job.has_ended:
                await self.run("job-dismiss", {"id": name})
                return job.error
            await asyncio.sleep(next(pauses))
        return ""

    async def remove_export(self, name: str) -> None:
        """Remove an export if it exists, and wait until it has released its node."""
        found = await self.run("query-block-exports")
        if any(export["id"] == name and not export["shutting-down"] for export in found):
            await self.run("block-export-del", {"id": name, "mode": "hard"})
        pauses = poll_pauses()
        while name in await self.exports():  # noqa: ASYNC110 - events need a lasting connection
            await asyncio.sleep(next(pauses))
