"""Fills a new store with an old state, as `shoal restore` and `--force-new-cluster` do."""

import random
from collections.abc import Iterable, Mapping, Sequence

from manager.backup.cluster.snapshot import Record, write_records
from manager.backup.cluster_restore import node_records
from manager.backup.cluster_restore.restorer import steps
from manager.backup.cluster_restore.separation import SeparationStep
from manager.nodes.membership.force_new_cluster import new_incarnation
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.kv import KV, Prefix
from shoal.model.changes import Group
from shoal.model.cluster_backups import HostState
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo
from tests.doubles.seeded_ids import SeededIds
from tests.simulation.store import WitnessedEtcd
from tests.simulation.virtual_time import VirtualClock


def take_backup(etcd: WitnessedEtcd) -> Sequence[Record]:
    stored = etcd.state.range(Prefix(b"")).kvs
    return [Record(entry.key.decode(), entry.value) for entry in stored if not entry.lease]


async def take_over(
    kv: KV,
    view: View,
    backup: Sequence[Record],
    me: NodeID,
    states: Mapping[NodeID, HostState] | None,
    rng: random.Random,
) -> None:
    """Fill an empty store, which `view` follows. Without `states`, force a new cluster."""
    await write_records(kv, backup)
    info, now = ManagerInfo(addr=me, member=me), VirtualClock().now()
    cluster = view.cluster()
    assert cluster is not None
    all_steps: Iterable[SeparationStep] = (
        lambda view: new_incarnation(view, me, info, now).changes,
    )
    if states is not None:
        incarnation = node_records.next_incarnation(cluster, states, now)
        all_steps = steps(view, states, (), me, info, incarnation, now)
    commit = Commit(kv, view, SeededIds(rng.getrandbits(64)))
    for step in all_steps:
        outcome = await commit.commit([Group((change,), "restore") for change in step(view)])
        assert not outcome.conflicts
