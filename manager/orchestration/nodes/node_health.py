"""Node health: a node is ready with a session, and down after too long without one. Pure.

Called when a node changes. The dispatcher deletes the session key of a silent node, which
starts the grace period here. A node that never had a session stays UNKNOWN. A session marked as
doubted (its manager seems dead) does not count, although its key lasts until the lease expires:
a live agent opens a new one immediately. A host that responds while its daemons do not
(`manager.nodes.membership.restart_grace` probes it) gets more time, and so does one whose probe
has no result yet. After an announced restart that time is `RESTART_LIMIT`; a node that left
gets none. If most nodes go silent together, the leader's own network is the likelier cause, so
they get `MASS_SILENCE_LIMIT` instead of the grace period.
"""

from datetime import datetime, timedelta

import msgspec

from manager.orchestration.tasks.clock_skew import is_in_future
from manager.state.app_policies.restarting_nodes import is_restarting
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import DEFAULT_HEARTBEAT, heartbeat_interval
from shoal.model.ids import IdSource, NodeID
from shoal.model.nodes.restarts import RESTART_LIMIT
from shoal.model.objects import Node
from shoal.model.states import NodeState
from shoal.model.stored_causes import Why, parse_cause

RECONNECT_MARGIN = timedelta(seconds=1.5)
"""Added to two heartbeats (an agent's timeout for its manager) to get the grace period.

That is 3.5 s with the default heartbeat of 1 s, longer than a daemon restart (one or two
seconds on a busy machine). A lost host is noticed after two heartbeats, or after 3 s when its
manager's lease expires. So its node is down after 5.5 to 7 s; its tasks should run elsewhere
after 8 s. A new leader notices the loss of the old leader's host immediately
(`manager.nodes.membership.leader_failover`).
"""
FORCED_CLUSTER_GRACE = timedelta(seconds=20)
"""The minimum time after a forced new cluster before a node without a session is down. Agents
that have long had no manager retry rarely, and some of their managers no longer exist.
"""
ANSWERING_HOST_LIMIT = timedelta(seconds=15)
"""How long a node may lack a session while its host responds, or twice the grace period if that
is longer. Its containers keep running while its daemons restart after a crash, or have not yet
noticed that their manager is gone.
"""
MASS_SILENCE_LIMIT = timedelta(seconds=60)
"""The grace period while most nodes (at least two) have lost their sessions. Without it, a
partitioned leader would move all tasks to its own node.
"""
RECONNECT_SPREAD = timedelta(seconds=15)
"""How far apart agents may reconnect after an outage, because of their backoff."""
LATE_RETURN = timedelta(seconds=0.5)
"""A node that reconnects this close to the end of the grace period still counts as silent: it
missed the last probe of `manager.nodes.membership.restart_grace`.
"""
SAME_PROBE = timedelta(seconds=0.1)
"""Hosts whose sessions ended this close together are probed at the same time."""
GRACE_GROWS_ABOVE_NODES = 500
"""With more nodes than this, the grace period grows in proportion to their number."""


def grace_period(nodes: int, heartbeat: timedelta = DEFAULT_HEARTBEAT) -> timedelta:
    """Return how long a node may be without a session before it is down."""
    return (2 * heartbeat + RECONNECT_MARGIN) * max(1.0, nodes / GRACE_GROWS_ABOVE_NODES)


def cluster_grace_period(view: View) -> timedelta:
    """Return the grace period for the cluster's size and heartbeat setting."""
    return grace_period(view.node_count, heartbeat_interval(view.cluster()))


def in_grace_period(node: Node) -> bool:
    """Whether the node has lost its session and is within its grace period."""
    return (
        node.state is NodeState.READY and not node.is_connected and node.lost_since is not None
    )


def awaits_probe(node: Node) -> bool:
    """Whether a node is in its grace period, and its host has not failed a probe."""
    is_silent = parse_cause(node.message).kind in (Why.NO_RESPONSE, Why.MASS_SILENCE)
    return in_grace_period(node) and bool(node.addr) and not is_silent


def last_heard(node: Node) -> datetime:
    """Return when a node without a session, or its host, last responded."""
    assert node.lost_since is not None  # noqa: S101 - callers ask only for lost nodes
    return max(node.lost_since, node.answered_at or node.lost_since)


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Set one node's state from its session, or return when to check again."""
    del ids
    node = view.node(NodeID(key))
    if node is None:
        return NOTHING
    if node.left:
        return _down(node, now, "left the cluster")
    if node.is_connected:
        if node.state is NodeState.READY and node.lost_since is None and not node.doubted:
            return NOTHING
        return _becomes(
            node,
            now,
            state=NodeState.READY,
            message="",
            down_since=None,
            lost_since=None,
            answered_at=None,
            doubted="",
        )
    if node.state in (NodeState.UNKNOWN, NodeState.DOWN):
        return NOTHING
    if node.lost_since is None or is_in_future(last_heard(node), now):
        decision = _becomes(node, now, lost_since=now, answered_at=None, message="")
        return msgspec.structs.replace(decision, wake_at=_due(view, now, now))
    due = _due(view, node.lost_since, last_heard(node))
    if due <= now and awaits_probe(node):
        due = latest_due(view, node.lost_since, is_announced=is_restarting(view, node))
    if now < due:
        return Decision(wake_at=due)
    return _after_grace_period(view, node, node.lost_since, now)


def _after_grace_period(view: View, node: Node, lost_at: datetime, now: datetime) -> Decision:
    limit = lost_at + MASS_SILENCE_LIMIT + view.stalled_since(lost_at)
    if now < limit and _are_most_nodes_silent(view, lost_at, now):
        wake_at = min(now + cluster_grace_period(view), limit)
        if parse_cause(node.message).kind is Why.MASS_SILENCE:
            return Decision(wake_at=wake_at)
        why = Why.MASS_SILENCE(
            detail=f"its tasks are replaced after {MASS_SILENCE_LIMIT.seconds} s"
        )
        waiting = msgspec.structs.replace(node, updated_at=now, message=why.text)
        return Decision(
            groups=(Group((Update(waiting),), "most nodes are silent"),), wake_at=wake_at
        )
    return _down(node, now, "its agent has lost contact with the managers")


def _are_most_nodes_silent(view: View, lost_at: datetime, now: datetime) -> bool:
    """Whether most nodes that were up are without a session, or were until a moment ago.

    Agents that only switched managers reconnect early in the grace period and do not count; nor
    do restarting agents whose hosts respond. After a forced new cluster the cause is known: the
    other managers are gone.
    """
    cluster = view.cluster()
    if cluster and cluster.forced_at and lost_at < cluster.forced_at + FORCED_CLUSTER_GRACE:
        return False
    late = max(lost_at + cluster_grace_period(view) - LATE_RETURN, now - RECONNECT_SPREAD)
    up = [node for node in view.nodes() if node.state is NodeState.READY]
    due = lost_at + cluster_grace_period(view)
    silent = sum(
        _connected_between(node, late, now)
        if node.is_connected
        else not (
            _is_expected_back(view, node) or _has_answered_first_probe(node, lost_at, due)
        )
        for node in up
    )
    return silent >= 2 and 2 * silent > len(up)


def _is_expected_back(view: View, node: Node) -> bool:
    return node.answered_at is not None and is_restarting(view, node)


def _has_answered_first_probe(node: Node, lost_at: datetime, due: datetime) -> bool:
    """Whether a node that went silent around `lost_at` answered a probe by `due`."""
    if node.lost_since is None or node.lost_since > lost_at + SAME_PROBE:
        return False
    return node.lost_since < last_heard(node) <= due


def _connected_between(node: Node, start: datetime, end: datetime) -> bool:
    return node.session is not None and start < node.session.since <= end


def _due(view: View, lost_at: datetime, heard_at: datetime) -> datetime:
    """Return when to mark a node down, given its session loss and last response."""
    cluster, allowed = view.cluster(), cluster_grace_period(view)
    due = min(heard_at + allowed + view.stalled_since(heard_at), latest_due(view, lost_at))
    if cluster is None or cluster.forced_at is None:
        return due
    return max(due, cluster.forced_at + FORCED_CLUSTER_GRACE)


def latest_due(view: View, lost_at: datetime, *, is_announced: bool = False) -> datetime:
    """Return when a node is down although its host answers."""
    limit = RESTART_LIMIT if is_announced else ANSWERING_HOST_LIMIT
    allowed = max(limit, 2 * cluster_grace_period(view))
    return lost_at + allowed + view.stalled_since(lost_at)


def _down(node: Node, now: datetime, message: str) -> Decision:
    if node.state is NodeState.DOWN:
        return NOTHING
    return _becomes(node, now, state=NodeState.DOWN, message=message, down_since=now)


def _becomes(node: Node, now: datetime, **fields: object) -> Decision:
    changed = msgspec.structs.replace(node, updated_at=now, **fields)
    reason = f"node {changed.state.value}" if "state" in fields else "node lost its session"
    return Decision(groups=(Group((Update(changed),), reason=reason),))
