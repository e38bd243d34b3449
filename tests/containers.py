"""Builders of an agent's containers for tests, with defaults as in `tests.builders`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from agent.disk.state_files import StateFiles
from agent.engine.container import Container
from agent.engine.records import Record, State, Status
from agent.plugins.discovery import Location
from agent.plugins.host import HostPlugins
from agent.plugins.shares import Shares
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.model.container import ContainerConfig, HostConfig

CREATED_AT = datetime(2026, 1, 1, tzinfo=UTC)


def make_record(identity: str = "c" * 64, *, status: Status = "created", **more: Any) -> Record:
    """The record of a user's container."""
    fields: dict[str, Any] = {
        "id": identity,
        "name": "web",
        "created_at": CREATED_AT,
        "image_id": "",
        "config": ContainerConfig(),
        "host_config": HostConfig(),
        "state": State(status=status),
    }
    return Record(**{**fields, **more})


def make_container(directory: Path, record: Record | None = None) -> Container:
    """A container with directories of its own below `directory`."""
    record = record or make_record()
    state, bundle = directory / "containers" / record.id, directory / "run" / record.id
    state.mkdir(parents=True, exist_ok=True)
    bundle.mkdir(parents=True, exist_ok=True)
    return Container(record, state, bundle)


def make_plugins(directory: Path) -> HostPlugins:
    """The plugins of a host, which finds only those in `directory/plugins`."""
    volumes, files = (
        Volumes(directory / "volumes", SystemClock()),
        StateFiles(directory / "new"),
    )
    locations = [Location(directory / "plugins", fifos=directory / "logging")]
    return HostPlugins(directory, locations, volumes, files, SystemClock(), lambda: None)


@asynccontextmanager
async def make_shares(directory: Path) -> AsyncIterator[Shares]:
    """The shares of a host whose /etc is `directory`, and whose state is below it."""
    (state := directory / "state").mkdir(exist_ok=True)
    plugins = make_plugins(state)
    async with plugins.children:
        yield Shares(state, plugins.files, plugins.children, plugins.remote_mounts, directory)
