"""The leader's half of the protocol's rules, one function each. Pure.

The functions that return a record leave its epoch alone; `changes.change` raises it.
"""

from msgspec.structs import replace

from manager.orchestration.replication.nodes import copy_on, has_complete_copy, is_down, is_up
from manager.orchestration.replication.older_copies import history_of, is_older
from manager.state.view import View
from shoal.model.ids import NodeID
from shoal.model.replication.records import Phase, VolumeRecord
from shoal.model.replication.reports import Ask, CopyRequest


def counts(record: VolumeRecord, request: CopyRequest) -> bool:
    """Rules 1 and 4: a primary's request counts only at the epoch that it names."""
    return request.epoch == record.epoch


def request_of(view: View, record: VolumeRecord) -> CopyRequest | None:
    """Return the primary's open request.

    That of a node without a session waits: a drop would rule out the promotion that may follow.
    That of an older copy counts for nothing (rule 9).
    """
    copy = copy_on(view, record.primary, record)
    if copy is None or copy.request is None or not is_up(view, record.primary):
        return None
    is_valid = counts(record, copy.request) and not is_older(view, record.primary, record)
    return copy.request if is_valid else None


def dropped(record: VolumeRecord, node: NodeID | None) -> VolumeRecord:
    """Rule 1: remove a copy from the current ones, which also cancels a swap.

    A drop raises the epoch even if the copy is not current, because its join may be on its way.
    """
    current = tuple(copy for copy in record.current if copy != node or copy == record.primary)
    successor = record.successor if record.successor in current else None
    return replace(record, current=current, successor=successor)


def has_lost_primary(view: View, record: VolumeRecord) -> bool:
    """Rule 2: whether the primary's node is down, or can no longer use the image."""
    if is_down(view, record.primary):
        return True
    if record.phase in (Phase.CREATING, Phase.CONVERTING):
        return False
    request = request_of(view, record)
    has_resigned = request is not None and request.ask is Ask.RESIGN
    return has_resigned or not has_usable_copy(view, record.primary, record)


def has_usable_copy(view: View, node: NodeID, record: VolumeRecord) -> bool:
    """Rule 9: whether a copy is complete, and has not returned to an earlier state."""
    return has_complete_copy(view, node, record) and not is_older(view, node, record)


def prefers_other(view: View, record: VolumeRecord) -> bool:
    """Rule 9: whether a restarted primary would rather be replaced than drop a running copy."""
    request, known = request_of(view, record), history_of(view, record.primary, record)
    return bool(request and request.ask is Ask.DROP and known and known.prefers_other)


def may_promote(view: View, record: VolumeRecord, node: NodeID) -> bool:
    """Rule 7: the leader by itself promotes only a current copy."""
    return node in record.current and is_up(view, node) and has_usable_copy(view, node, record)


def promoted(record: VolumeRecord, node: NodeID) -> VolumeRecord:
    """Rule 2: make a copy the primary and the only current one."""
    other = record.secondary if node == record.primary else record.primary
    copies = (node,) if other is None else (node, other)
    return replace(record, primary=node, copies=copies, current=(node,), successor=None)


def joined(record: VolumeRecord, node: NodeID | None) -> VolumeRecord:
    """Rule 4: add a copy to the current ones, if it is still the volume's second copy."""
    if node is None or node != record.secondary:
        return record
    phase = Phase.REPLICATED if record.phase is Phase.CREATING else record.phase
    return replace(record, current=(record.primary, node), phase=phase)


def handed_over(record: VolumeRecord, node: NodeID) -> VolumeRecord:
    """Rule 6: swap the roles after a clean stop; both copies stay current."""
    copies = (node, record.primary)
    return replace(record, primary=node, copies=copies, current=copies, successor=None)


def with_secondary(record: VolumeRecord, node: NodeID | None) -> VolumeRecord:
    """Give the second copy to another node, where it starts stale."""
    copies = (record.primary,) if node is None else (record.primary, node)
    return replace(record, copies=copies, current=(record.primary,), successor=None)
