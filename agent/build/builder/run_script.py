"""Mounts a RUN's here-document script that starts with a `#!` line."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from agent.build.builder.run_mounts import CommandMounts
from shoal.model.container import Mount
from shoal.model.dockerfile.heredocs import Heredoc
from shoal.model.dockerfile.instructions import SCRIPTS


async def add_script(
    mounts: CommandMounts, scripts: Sequence[Heredoc], directory: Path
) -> CommandMounts:
    """Add a mount for the script, if any, creating `directory` for it."""
    if not scripts:
        return mounts

    def write() -> None:
        directory.mkdir(parents=True)
        directory.chmod(0o755)  # the command may run as another user
        for script in scripts:
            file = directory / script.name
            file.write_bytes(script.content.encode("utf-8", "surrogateescape"))
            file.chmod(0o755)

    await asyncio.to_thread(write)
    mount = Mount(type="bind", source=str(directory), target=SCRIPTS, read_only=True)
    return replace(mounts, mounts=(*mounts.mounts, mount))
