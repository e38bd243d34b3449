"""Queries the nodes that have a volume to find out whether the app has written to it."""

import asyncio
from collections.abc import Iterable
from urllib.parse import urlencode

import msgspec

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.volumes.bind_volumes import nodes_with
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.view import View
from shoal.model.api.routes.shoal_routes import VOLUME_SEED_STATE
from shoal.model.apps.files.project_binds import SeedState
from shoal.model.objects import Node

_SECONDS = 20.0


class VolumeState(msgspec.Struct, frozen=True):
    """A volume's copies by node name, and the unresponsive nodes that may have one."""

    copies: dict[str, SeedState] = {}
    silent: tuple[str, ...] = ()

    @property
    def exists(self) -> bool:
        return bool(self.copies or self.silent)

    @property
    def is_written(self) -> bool:
        return any(copy.is_written for copy in self.copies.values())

    @property
    def may_be_written(self) -> bool:
        return self.is_written or bool(self.silent)

    @property
    def missed(self) -> list[str]:
        return sorted({name for copy in self.copies.values() for name in copy.missed})

    def has_applied(self, digest: str) -> bool:
        return bool(self.copies) and all(digest in c.applied for c in self.copies.values())


async def volume_states(
    view: View,
    volumes: Iterable[str],
    ask: AskAgent,
    seconds: float = _SECONDS,
    *,
    with_files: bool = False,
) -> dict[str, VolumeState]:
    """Return each volume's state. A node slower than `seconds` counts as `silent`."""
    queries = NodeQueries(ask, seconds)

    async def state_on(node: Node, volume: str) -> SeedState | None:
        if not counts_as_ready(view, node):
            return None
        query = {"name": volume} | ({"files": "1"} if with_files else {})
        target = f"{VOLUME_SEED_STATE.path()}?{urlencode(query)}"
        return await queries.read_or_none(node.id, target, SeedState)

    async with asyncio.TaskGroup() as group:
        asked = {
            volume: [
                (node.name, group.create_task(state_on(node, volume)))
                for node in nodes_with(view, volume)
            ]
            for volume in volumes
        }
    return {
        volume: _combined([(node, task.result()) for node, task in tasks])
        for volume, tasks in asked.items()
    }


def _combined(answers: list[tuple[str, SeedState | None]]) -> VolumeState:
    return VolumeState(
        copies={node: state for node, state in answers if state is not None and state.exists},
        silent=tuple(sorted(node for node, state in answers if state is None)),
    )
