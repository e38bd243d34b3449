"""Decides which of several machines with one node's identity gets its session. Pure.

A new boot with the holder's name and addresses is a reboot. Any other may be a disk on new
hardware, a new address, or a copy, and only time tells: it waits until the holder is heard
again, or the node is down. A holder that only seemed dead takes its node back. That alone
does not make the other machine a copy: a stalled manager may read a dead boot's request.
"""

from datetime import datetime, timedelta
from enum import Enum, auto

from msgspec.structs import replace

from manager.state.app_policies.restarting_nodes import is_overdue
from manager.state.view import View, has_mesh, incarnation_of
from shoal.model.ids import NodeID
from shoal.model.node_identity import Claim, Machine, NodeHolder
from shoal.model.objects import Node
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import NodeState

SILENCE = timedelta(seconds=5)
"""How long a holder whose node is not marked down has to be without a session."""
MESH_SILENCE = timedelta(seconds=8)
"""Longer, because two machines with one WireGuard key take each other's paths."""
RETURN_WITHIN = timedelta(minutes=10)
"""How long a holder can take its node back. Later, the other's data counts."""
BOOTED_TOGETHER = timedelta(seconds=10)
"""Like `RETURN_WITHIN`, for a holder that was off when a machine unknown so far took over."""
LATE_HEARTBEAT = timedelta(seconds=1)
"""A heartbeat that arrives sooner after a claim may be from before the holder's death."""
MOST_CLAIMS = 8


class SessionAnswer(Enum):
    """The answer to a machine that asks for a session."""

    ADMIT = auto()
    WAIT = auto()
    REFUSE = auto()


def holder_of(view: View, node: NodeID) -> NodeHolder | None:
    """Return a node's record, unless it is from before a restore."""
    record = view.keyed(NodeHolder, node)
    return record if record and record.incarnation == incarnation_of(view) else None


def judge(
    view: View, node: Node, machine: Machine, now: datetime
) -> tuple[SessionAnswer, NodeHolder]:
    """Return the answer to a machine, and the node's record after it."""
    if (record := holder_of(view, node.id)) is None:
        identity, incarnation = NodeHolder.id_for(node.id), incarnation_of(view)
        return SessionAnswer.ADMIT, NodeHolder(
            id=identity, machine=machine, incarnation=incarnation
        )
    if machine.boot_id == record.machine.boot_id:
        record = replace(record, machine=machine if machine.addresses else record.machine)
        is_unproven = _is_return_unproven(record)
        return SessionAnswer.ADMIT, record if is_unproven else with_holder_heard(record, now)
    if _takes_back(record, machine, now):
        return SessionAnswer.ADMIT, _taken_back(record, machine, now)
    claim = next((c for c in record.claims if c.machine.boot_id == machine.boot_id), None)
    if claim is None and machine.is_at(record.machine):
        return SessionAnswer.ADMIT, _taken_by(record, machine, now)
    claim = claim or Claim(machine=machine, since=now)
    if claim.is_copy and node.state is not NodeState.DOWN:
        return SessionAnswer.REFUSE, _with_claim(record, replace(claim, is_gone=False))
    if _is_holder_gone(view, node, claim, now) and not _is_awaited(view, record, claim, now):
        return SessionAnswer.ADMIT, _taken_by(record, machine, now)
    return SessionAnswer.WAIT, _with_claim(record, claim)


def with_holder_heard(record: NodeHolder, now: datetime) -> NodeHolder:
    """Return the record in which the machines that wait are copies: the holder is alive."""
    claims = tuple(
        replace(claim, is_copy=True) if now - claim.since >= LATE_HEARTBEAT else claim
        for claim in record.claims
    )
    return replace(record, claims=claims)


def _takes_back(record: NodeHolder, machine: Machine, now: datetime) -> bool:
    former = record.former
    if former is None or record.taken_at is None:
        return False
    if machine.boot_id == former.boot_id:
        return now - record.taken_at < RETURN_WITHIN
    if not _is_at_former(record, machine):
        return False
    return now - record.taken_at < (RETURN_WITHIN if record.was_copy else BOOTED_TOGETHER)


def _taken_back(record: NodeHolder, machine: Machine, now: datetime) -> NodeHolder:
    is_new_boot = record.former is not None and machine.boot_id != record.former.boot_id
    other = Claim(machine=record.machine, since=now, is_copy=is_new_boot or record.was_copy)
    back = replace(record, machine=machine, former=None, taken_at=None, was_copy=False)
    return replace(_with_claim(_without(back, machine), other), former=other.machine)


def _taken_back_from(record: NodeHolder) -> Machine | None:
    """Return the machine that gave way, if the holder has taken the node back."""
    return record.former if record.taken_at is None else None


def _is_return_unproven(record: NodeHolder) -> bool:
    """Whether the holder has taken the node back, and has sent no heartbeat since."""
    if (former := _taken_back_from(record)) is None:
        return False
    return any(c.machine.boot_id == former.boot_id and not c.is_copy for c in record.claims)


def _gave_way(record: NodeHolder, machine: Machine) -> bool:
    """Whether the holder has taken the node back from this machine."""
    if (former := _taken_back_from(record)) is None:
        return False
    return machine.boot_id == former.boot_id or _is_at_former(record, machine)


def _is_at_former(record: NodeHolder, machine: Machine) -> bool:
    """Whether a boot is of the former holder, by a name and addresses that only that has."""
    former = record.former
    return former is not None and machine.is_at(former) and not machine.is_at(record.machine)


def _is_holder_gone(view: View, node: Node, claim: Claim, now: datetime) -> bool:
    if node.is_connected:
        return False
    if node.state is NodeState.DOWN or is_overdue(view, node):
        return True
    silent_for = now - max(claim.since, node.lost_since or claim.since)
    if has_mesh(view):  # a probe of the mesh address cannot tell who answers
        return silent_for >= MESH_SILENCE
    is_restarting = node.answered_at is not None and node.addr not in claim.machine.addresses
    return silent_for >= SILENCE and not is_restarting


def _is_awaited(view: View, record: NodeHolder, claim: Claim, now: datetime) -> bool:
    """Whether the holder is only rebooting, so that a known copy must not take over."""
    shutdown = view.keyed(NodeShutdown, record.id.partition("/")[2])
    is_rebooting = shutdown is not None and now - shutdown.created_at < RETURN_WITHIN
    return is_rebooting and _was_copy(record, claim.machine)


def _was_copy(record: NodeHolder, machine: Machine) -> bool:
    return any(claim.is_copy and claim.machine.is_same(machine) for claim in record.claims)


def _taken_by(record: NodeHolder, machine: Machine, now: datetime) -> NodeHolder:
    copies = tuple(claim for claim in record.claims if claim.is_copy)
    may_return = record.taken_at is not None and now - record.taken_at < RETURN_WITHIN
    is_other = record.former is not None and not machine.is_at(record.former)
    if machine.is_at(record.machine) and is_other and may_return:
        return replace(record, machine=machine, claims=copies)  # the former keeps its right
    was_copy = _was_copy(record, machine) or _gave_way(record, machine)
    taken = replace(record, former=record.machine, taken_at=now, was_copy=was_copy)
    return _without(replace(taken, machine=machine, claims=copies), machine)


def _without(record: NodeHolder, holder: Machine) -> NodeHolder:
    """Drop the claims of the machine that holds the node now, but not those of its twin."""
    is_twin = record.former is not None and holder.is_at(record.former)
    claims = tuple(
        claim
        for claim in record.claims
        if claim.machine.boot_id != holder.boot_id
        if is_twin or not claim.machine.is_at(holder)
    )
    return replace(record, claims=claims)


def _with_claim(record: NodeHolder, claim: Claim) -> NodeHolder:
    """Store a claim; the oldest ones make room."""
    if claim in record.claims:
        return record
    others = [c for c in record.claims if c.machine.boot_id != claim.machine.boot_id]
    return replace(record, claims=(*others, claim)[-MOST_CLAIMS:])
