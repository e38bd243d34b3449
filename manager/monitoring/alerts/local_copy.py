"""Caches alert settings in a local file, so a manager can alert on a lost quorum.

An etcd member that starts without a quorum serves no reads, not even of its own data.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime

import msgspec
import structlog
from msgspec.structs import replace

from manager.store.election import Candidate, Leader
from manager.store.memory import Memory
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.access.records import AccessSettings
from shoal.model.api.problems import ProblemKind
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.objects import Cluster, Node
from shoal.model.problems.alerts import Alert, AlertChannel, AlertSettings, AlertSilence

_log = structlog.get_logger(__name__)


class LastKnown(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the store objects that alerts need; encrypted fields stay encrypted.

    Attributes:
        stored: earlier quorum alerts, whose ids are already in use.
        told: alerts that this manager has raised but not yet stored.
        waiting_since: when this manager first found no quorum during startup.
    """

    epoch: int = 0
    clusters: Sequence[Cluster] = ()
    managers: Sequence[Node] = ()
    addresses: Sequence[NodeAddresses] = ()
    access: Sequence[AccessSettings] = ()
    settings: Sequence[AlertSettings] = ()
    channels: Sequence[AlertChannel] = ()
    silences: Sequence[AlertSilence] = ()
    stored: Sequence[Alert] = ()
    told: Sequence[Alert] = ()
    waiting_since: datetime | None = None

    def memory(self) -> Memory:
        memory = Memory()
        memory.set_leader(Leader(Candidate("", ""), self.epoch))
        for kind in (
            self.clusters,
            self.managers,
            self.addresses,
            self.access,
            self.settings,
            self.channels,
            self.silences,
            self.stored,
        ):
            for item in kind:
                memory.put(item)
        return memory


class LocalCopy:
    """The local alert state file; `write` is a blocking function that replaces it."""

    def __init__(self, content: bytes, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._has_failed = False
        self.known = LastKnown()
        try:
            self.known = msgspec.json.decode(content or b"{}", type=LastKnown)
        except ValueError as error:
            _log.warning("copy of the alert channels is damaged", reason=str(error))

    async def remove(self) -> None:
        await uninterrupted(asyncio.to_thread(self._write, b""))
        self.known = LastKnown()

    async def update(
        self, memory: Memory, told: Iterable[Alert], waiting_since: datetime | None = None
    ) -> None:
        """Rewrite the file if changed. Only logs errors: a full disk must not block alerts."""
        managers = [replace(node, applied=None) for node in memory.nodes() if node.manager]
        addresses = (memory.keyed(NodeAddresses, node.id) for node in managers)
        known = LastKnown(
            epoch=memory.epoch,
            clusters=list(filter(None, [memory.cluster()])),
            managers=managers,
            addresses=list(filter(None, addresses)),
            access=memory.all_keyed(AccessSettings),
            settings=memory.all_keyed(AlertSettings),
            channels=memory.all_keyed(AlertChannel),
            silences=memory.all_keyed(AlertSilence),
            stored=_of_quorum(memory.all_keyed(Alert)),
            told=_of_quorum(told),
            waiting_since=waiting_since,
        )
        if known == self.known:
            return
        try:
            await uninterrupted(asyncio.to_thread(self._write, msgspec.json.encode(known)))
        except OSError as error:
            if not self._has_failed:
                _log.warning("alert channels not copied to the disk", reason=str(error))
            self._has_failed = True
        else:
            self.known, self._has_failed = known, False


def _of_quorum(alerts: Iterable[Alert]) -> list[Alert]:
    return [alert for alert in alerts if alert.kind == ProblemKind.QUORUM_LOST]
