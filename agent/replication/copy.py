"""One volume's copy on this node: its saved state, and what its steps work with."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from agent.replication.data_path import DataPath, Observation
from agent.replication.decider import CopyPlan, Facts, decide
from agent.replication.peers import Peers
from agent.replication.saved_state import SavedState, StateStore
from agent.volumes.replication_interface import VolumeHost
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.ids import IdSource, NodeID
from shoal.model.replication.history import Generation
from shoal.model.replication.records import VolumeRecord


class Environment(msgspec.Struct, frozen=True, kw_only=True):
    """Everything outside the replicators. The simulation replaces all of it.

    Attributes:
        address: returns the IP address on which this node's servers listen.
        require: raises FailedPrecondition if this node cannot hold a copy.
        measure: returns the bytes and the number of the files in a directory.
    """

    data_path: DataPath
    states: StateStore
    peers: Peers
    host: VolumeHost
    ids: IdSource
    address: Callable[[], str]
    require: Callable[[], Awaitable[None]]
    measure: Callable[[Path], Awaitable[tuple[int, int]]]
    decide: Callable[[Facts], CopyPlan] = decide


class NodeState:
    """What the replicators of one node share.

    Attributes:
        down: the nodes that the managers consider down.
        obstacle: why this node cannot hold copies; empty if it can.
        names: the `uid` of the volume that has each name.
        changed: tells the session that the node's report may have changed.
    """

    def __init__(self, node: NodeID | None, changed: Callable[[], None]) -> None:
        self.id = node
        self.down: tuple[NodeID, ...] = ()
        self.names: dict[str, str] = {}
        self.obstacle = ""
        self.is_stopping = False
        self.is_removed = False
        self.changed = changed


class Copy:
    """The state that a replicator shares with its steps. See `Facts` for the flags.

    Attributes:
        lock: held while a step is decided and taken. A job or a primary's call takes it for a
            change that must not come between the two.
        woken: set to have the replicator decide again.
        failed_remount: when and why the last growth that needed an unmount has failed.
        progress: percent of the running comparison.
        missed: the highest generation that the other node or the managers have told of.
        is_other_served: when this agent last asked, the other copy's server was running.
    """

    def __init__(self, saved: SavedState, node: NodeState, env: Environment) -> None:
        self.saved = saved
        self.node = node
        self.env = env
        self.uid, self.name = saved.record.uid, saved.record.name
        self.local = env.data_path.copy(self.uid)
        self.observed = Observation()
        self.lock = asyncio.Lock()
        self.woken = asyncio.Event()
        self.is_open = False
        self.is_flushed = False
        self.may_have_users = False
        self.is_deleted = False
        self.reverted_epoch: int | None = None
        self.progress = 0
        self.missed = Generation()
        self.is_other_served = False
        self.failed_remount: tuple[float, Exception] | None = None
        self._saving = asyncio.Lock()

    @property
    def record(self) -> VolumeRecord:
        return self.saved.record

    @property
    def is_held(self) -> bool:
        return self.saved.has_name and self.name in self.env.host.held()

    async def observe(self) -> Observation:
        self.observed = await self.local.observe()
        return self.observed

    async def save(self, **changes: Any) -> None:
        """Change fields of the saved state. If cancelled, memory and disk still agree."""
        await uninterrupted(self._save(changes))

    async def _save(self, changes: dict[str, Any]) -> None:
        async with self._saving:
            state = replace(self.saved, **changes)
            await self.env.states.save(state)
            self.saved = state

    def close(self, reason: str) -> None:
        """Make new containers wait."""
        self.is_open = False
        if self.is_held:
            self.env.host.close(self.name, reason)
