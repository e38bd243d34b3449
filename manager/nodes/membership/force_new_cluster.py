"""`docker swarm init --force-new-cluster`: makes this manager the only one, with its data.

For when the quorum is permanently lost. Services, tasks, secrets and workers are kept. The
other managers are marked as down and become workers, because their stores may have diverged:
when they return, they get a worker certificate, delete their data, and can be promoted again.
Agents may have received newer state from the lost managers than this host has, so the cluster
gets a new incarnation number, which outranks all old epochs and revisions. Called by
`manager.__main__`; safe to repeat after a crash at any point.
"""

import asyncio
from datetime import datetime
from random import Random

import structlog
from msgspec.structs import replace

from manager.nodes.membership.etcd_member import EtcdMember, manager_info
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.feed import Feed
from manager.store.keys import SESSIONS
from manager.store.kv import KV, DeleteRange, Prefix
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.host.config import HostConfig
from shoal.model.changes import Group, Update
from shoal.model.errors import Internal, Unavailable
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import ManagerInfo, Node
from shoal.model.problems.earlier_state import NodeAhead
from shoal.model.states import NodeRole, NodeState

_log = structlog.get_logger(__name__)


async def force_new_cluster(
    member: EtcdMember,
    config: HostConfig,
    me: NodeID,
    kv: KV,
    clock: Clock,
    ids: IdSource,
    rng: Random,
) -> None:
    """Make this host's etcd the only member, and update the stored objects to match."""
    status = await member.recover()
    await member.ensure_snapshot()
    info = manager_info(config, status.member)
    # The other managers' sessions are lost, but their leases would keep the keys for a while.
    await kv.txn((), (DeleteRange(Prefix(SESSIONS.encode())),))
    memory = Memory()
    feed = Feed(kv, memory, rng)
    async with asyncio.TaskGroup() as group:
        group.create_task(feed.run(), name="feed")
        await feed.ready()
        outcome = await Commit(kv, memory, ids).commit(
            [new_incarnation(memory, me, info, clock.now())]
        )
        group.cancel()
    if outcome.conflicts:
        raise Unavailable("the cluster changed while it was taken over", retry_after=1.0)
    _log.warning("new cluster forced: this is its only manager", node=me)


def new_incarnation(view: View, me: NodeID, info: ManagerInfo, now: datetime) -> Group:
    """Return the changes that make this the only manager and raise the incarnation number."""
    cluster = view.cluster()
    if cluster is None:
        raise Internal("the store of this host holds no cluster")
    of_nodes = (record.applied.incarnation for record in view.all_keyed(NodeAhead))
    highest = max((cluster.incarnation, *of_nodes))  # a snapshot may lack a later restore
    changed_cluster = replace(cluster, incarnation=highest + 1, forced_at=now)
    nodes = []
    for node in view.nodes():
        if node.id == me:
            nodes.append(_with_role(node, NodeRole.MANAGER, manager=info, updated_at=now))
        elif _was_manager(node):
            nodes.append(
                _with_role(
                    node,
                    NodeRole.WORKER,
                    manager=None,
                    state=NodeState.DOWN,
                    message="the cluster was recreated with --force-new-cluster without"
                    " this manager",
                    down_since=now,
                    updated_at=now,
                )
            )
    return Group((Update(changed_cluster), *map(Update, nodes)), "new cluster forced")


def _with_role(node: Node, role: NodeRole, **changes: object) -> Node:
    return replace(node, spec=replace(node.spec, role=role.value), role=role, **changes)


def _was_manager(node: Node) -> bool:
    return NodeRole.MANAGER.value in (node.role.value, node.spec.role) or bool(node.manager)
