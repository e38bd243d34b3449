"""Admits one machine to a node's sessions, and stores what `node_holders` has decided."""

from collections.abc import Callable
from datetime import datetime
from ipaddress import ip_address

import structlog
from msgspec.structs import replace

from manager.dispatcher.node_holders import SessionAnswer, holder_of, judge, with_holder_heard
from manager.state.view import has_mesh
from manager.store.codec import encode, encode_object
from manager.store.keys import ROOT, describe_key
from manager.store.kv import KV, ModRevisionIs, Put
from manager.store.memory import Memory
from shoal import __version__
from shoal.common.clock import Clock
from shoal.common.error_text import printable
from shoal.model.errors import AlreadyExists, Unavailable
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshReport
from shoal.model.node_identity import Machine, NodeHolder
from shoal.model.nodes.release import needs_upgrade
from shoal.model.objects import Node, NodeReport
from shoal.model.releases import OLDEST_VERSION
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

_MOST_ADDRESSES = 4
_LONGEST_NAME = 253
_RETRY_SECONDS = 5.0


class Admission:
    """Refuses sessions to agents that are too old, and to copies of a node's machine."""

    def __init__(self, kv: KV, memory: Memory, clock: Clock) -> None:
        self._kv = kv
        self._memory = memory
        self._clock = clock

    def machine_of(
        self, boot_id: str, report: NodeReport, mesh: MeshReport | None, source: str
    ) -> Machine:
        """Describe a caller. `source` is the IP address that its connection comes from."""
        addresses: tuple[str, ...] = (source, report.addr)
        if has_mesh(self._memory):
            addresses = mesh.own_addresses if mesh is not None else ()
        return Machine(
            boot_id=boot_id[:_LONGEST_NAME],
            hostname=printable(report.description.hostname[:_LONGEST_NAME]),
            addresses=tuple(dict.fromkeys(filter(_is_address, addresses)))[:_MOST_ADDRESSES],
        )

    async def check_version(self, node: NodeID, report: NodeReport) -> None:
        """Raise Unavailable if an agent is too old. It then keeps its containers, and retries.

        Its report is stored, so that the node's problem can name the cause.
        """
        if not needs_upgrade(report.description):
            return
        known = self._memory.node(node)
        if known and not known.is_connected and not needs_upgrade(known.description):
            guard = ModRevisionIs(f"{ROOT}node/{node}".encode(), known.guard)
            await self._kv.txn((guard,), (Put(describe_key(node).encode(), encode(report)),))
        raise Unavailable(
            f"the managers run Shoal {__version__}, which needs {OLDEST_VERSION} or later on"
            " this node. Containers here keep running. Stop Shoal here, and install"
            f" {__version__}",
            retry_after=_RETRY_SECONDS,
        )

    async def admit(self, node: NodeID, machine: Machine) -> None:
        """Return if the machine holds the node's identity, or takes it now.

        Raises:
            Unavailable: it is not yet known whether the holder is alive.
            AlreadyExists: the holder is alive, so this machine is a copy.
        """
        verdict = SessionAnswer.ADMIT

        def decide(known: Node, now: datetime) -> NodeHolder:
            nonlocal verdict
            verdict, record = judge(self._memory, known, machine, now)
            return record

        record = await self._store(node, decide)
        if record is None or verdict is SessionAnswer.ADMIT:
            return
        holder = record.machine
        if verdict is SessionAnswer.WAIT:
            cause = Why.MAY_BE_COPY(detail=f"{holder}: it takes over if that one stays off")
            raise Unavailable(cause.text, retry_after=1.0)
        _log.warning("copy of a node refused", node=node, copy=str(machine), holder=str(holder))
        ask = "`shoal node repair HOST`" if has_mesh(self._memory) else "`shoal restart` here"
        detail = (
            f"{holder}, which is running, so it gets no tasks. To make it a node of"
            " its own, run `shoal node add HOST`. To let it replace that machine, turn that one"
            f" off, and run {ask}"
        )
        raise AlreadyExists(Why.IS_COPY(detail=detail).text)

    def is_holder(self, node: NodeID, boot_id: str) -> bool:
        """Whether a boot may keep its session."""
        record = holder_of(self._memory, node)
        return not boot_id or record is None or record.machine.boot_id == boot_id

    def is_contested(self, node: NodeID) -> bool:
        """Whether another machine waits for a sign of life of the node's holder."""
        record = holder_of(self._memory, node)
        return record is not None and not all(claim.is_copy for claim in record.claims)

    async def heard(self, node: NodeID, boot_id: str) -> None:
        """Record that a boot has just sent a heartbeat, if it is the holder."""
        heard_at = self._clock.now()

        def decide(known: Node, _: datetime) -> NodeHolder | None:
            record = holder_of(self._memory, known.id)
            if record is None or record.machine.boot_id != boot_id:
                return None
            return with_holder_heard(record, heard_at)

        await self._store(node, decide)

    async def _store(
        self, node: NodeID, decide: Callable[[Node, datetime], NodeHolder | None]
    ) -> NodeHolder | None:
        """Write a member's record if it changes; decide again if another manager was first."""
        while (known := self._memory.node(node)) is not None:
            stored, now = self._memory.keyed(NodeHolder, node), self._clock.now()
            if (record := decide(known, now)) is None or record == stored:
                return record
            key = ROOT + record.id
            value = self._memory.rewritten(key, encode_object(replace(record, updated_at=now)))
            guards = (
                ModRevisionIs(f"{ROOT}node/{node}".encode(), known.guard),
                ModRevisionIs(key.encode(), stored.guard if stored else 0),
            )
            result = await self._kv.txn(guards, (Put(key.encode(), value),))
            await self._memory.wait_for(result.revision)
            if result.succeeded:
                return record
        return None


def _is_address(text: str) -> bool:
    try:
        address = ip_address(text)
    except ValueError:
        return False
    return not address.is_loopback and "%" not in text
