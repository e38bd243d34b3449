"""The requests that a running build can send its client; see `agent.build.buildkit`."""

import asyncio
from typing import Protocol

from shoal.model.errors import NotFound


class BuildClient(Protocol):
    """The client of a build that uses the BuildKit protocol."""

    async def secret(self, name: str) -> bytes:
        """Return the value of a `--secret`; raise NotFound if the client does not have it."""
        ...

    async def check_ssh_agent(self, name: str) -> None:
        """Raise NotFound unless the client forwards this SSH agent (`--ssh`)."""
        ...

    async def forward_ssh_agent(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a stream to the client's SSH agent until either side closes."""
        ...


class NoBuildClient:
    """The client of a classic build, which provides no secrets or SSH agents."""

    async def secret(self, name: str) -> bytes:
        raise NotFound(f"secret {name}: not found")

    async def check_ssh_agent(self, name: str) -> None:
        raise NotFound(f"SSH agent {name}: not found")

    async def forward_ssh_agent(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        raise NotFound(f"SSH agent {name}: not found")
