"""What a build may ask its client for while it runs. `agent.build.buildkit` implements it."""

import asyncio
from typing import Protocol

from shoal.model.errors import NotFound


class BuildClient(Protocol):
    """The client of a build by BuildKit's protocol."""

    async def secret(self, name: str) -> bytes:
        """Return the value of a `--secret`.

        Raises:
            NotFound: the client has none of that name.
        """
        ...

    async def check_ssh_agent(self, name: str) -> None:
        """Check that the client forwards this SSH agent, as `--ssh` says.

        Raises:
            NotFound: it does not.
        """
        ...

    async def forward_ssh_agent(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Connect a stream with the client's SSH agent until one of them ends."""
        ...


class NoBuildClient:
    """A client that has nothing: that of a build by the classic protocol."""

    async def secret(self, name: str) -> bytes:
        raise NotFound(f"secret {name}: not found")

    async def check_ssh_agent(self, name: str) -> None:
        raise NotFound(f"SSH agent {name}: not found")

    async def forward_ssh_agent(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        raise NotFound(f"SSH agent {name}: not found")
