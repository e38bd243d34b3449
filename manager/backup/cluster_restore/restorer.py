"""Runs a restore. Nothing on this host changes until the nodes have been queried."""

import asyncio
import random
from collections.abc import AsyncIterable, Container, Iterable, Iterator
from datetime import datetime
from functools import partial

import structlog
from msgspec import Struct
from msgspec.structs import replace

from manager.backup.cluster.snapshot import Record, Snapshot, memory_of, write_records
from manager.backup.cluster.verification import checked_snapshot
from manager.backup.cluster_restore import (
    adoption,
    anonymous_volumes,
    conflicts,
    mesh_members,
    node_records,
    report,
    separation,
    volumes,
)
from manager.backup.cluster_restore.new_authorities import with_new_authorities
from manager.backup.cluster_restore.new_source import reading_from
from manager.backup.cluster_restore.node_choice import NodeChoice
from manager.backup.cluster_restore.separation import SeparationStep
from manager.backup.settings.schedule import check_destination
from manager.backup.volume_restore.restore_plan import check_request
from manager.ca.authorities import Authorities
from manager.ca.authority import Subject
from manager.nodes.membership.etcd_member import EtcdHost, EtcdMember, manager_info
from manager.nodes.membership.secret_files import ManagerFiles
from manager.orchestration.tasks import constraint_waivers
from manager.state import pauses
from manager.state.keyed_changes import insert
from manager.state.mesh.admission import initial_records
from manager.state.view import View
from manager.store.codec import encode, encode_object
from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.feed import Feed
from manager.store.keys import CLUSTER, describe_key, object_key
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.cluster.advertise import follow_agent_port
from shoal.common.cluster.known_managers import save_managers
from shoal.common.host.config import HostConfig
from shoal.common.host.force_new_cluster_request import clear_force_new_cluster_request
from shoal.common.host.mesh_file import advertised_membership
from shoal.common.host.restore_request import unfinished_restore_path
from shoal.common.host.swarm_ports import BESIDE_SWARM, USUAL
from shoal.common.pki.certificates import Role, new_csr_pem, new_key_pem
from shoal.common.pki.identity import Identity, IdentityStore, identity_of
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.backups.recreation import Origin
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.cluster_backups import Contents, HostState, RestoreReport
from shoal.model.errors import FailedPrecondition, Internal
from shoal.model.ids import ClusterID, IdSource, NodeID
from shoal.model.objects import ManagerInfo, Node
from shoal.model.replication.requests import VolumeRequest
from shoal.model.spec.node import NodeSpec
from shoal.model.states import NodeRole

_log = structlog.get_logger(__name__)


class Restored(Struct, frozen=True):
    """A restore's result: this host's identity, and the nodes and managers that will rejoin."""

    identity: Identity
    followers: frozenset[NodeID]
    survivors: frozenset[NodeID]
    report: RestoreReport


def steps(
    backup: View,
    states: node_records.States,
    survivors: Container[NodeID],
    me: NodeID,
    info: ManagerInfo,
    incarnation: int,
    now: datetime,
) -> tuple[SeparationStep, ...]:
    """Return the steps that turn the backup into the new cluster, in order."""
    known = {task.id for task in backup.tasks() if task.node_id is not None}
    return (
        lambda view: node_records.add_new_nodes(view, states, now),
        lambda view: node_records.become_only_manager(view, me, info, incarnation, now),
        lambda view: node_records.mark_returning(view, survivors),
        lambda view: node_records.mark_ready(view, states),
        lambda view: adoption.forget_past_tasks(view, states),
        lambda view: adoption.adopt_tasks(view, states, now),
        lambda view: conflicts.free_slots_and_addresses(view, states, known),
        lambda view: conflicts.remove_surplus(view, states, known, now),
        lambda view: volumes.follow_moves(view, states, now),
        lambda view: volumes.correct_claims(view, me, states),
        lambda view: anonymous_volumes.record_current(view, states, now),
        lambda view: anonymous_volumes.claim_missing(view, states, now),
        lambda view: volumes.record_marks(view, states, now),
        lambda view: volumes.correct_volume_reports(view, states),
        lambda view: node_records.end_past_drains(view, known),
        lambda view: map(Delete, view.all_keyed(VolumeHold)),
        lambda view: map(Delete, view.all_keyed(VolumeRequest)),
        lambda view: pauses.pause(view, now),
        constraint_waivers.grant,
    )


class Restorer(Struct, frozen=True):
    """Replaces this host's store with a backup."""

    config: HostConfig
    host: EtcdHost
    kv: KV
    identities: IdentityStore
    clock: Clock
    ids: IdSource
    rng: random.Random

    async def restore(
        self,
        chunks: AsyncIterable[bytes],
        own: HostState,
        present: Identity | None,
        passphrase: str,
        *,
        force: bool,
    ) -> Restored:
        """Restore a snapshot. A host that is a manager (`present`) keeps its node id.

        `passphrase` is the one that has replaced the schedule's since the backup, if any.
        """
        snapshot = await checked_snapshot(self.config, chunks)
        if passphrase:
            snapshot = with_passphrase(snapshot, passphrase, self.clock.now())
        config = self.config
        if present is None and _was_beside_swarm(snapshot):
            config = follow_agent_port(config, BESIDE_SWARM.agent_port)
        return await replace(self, config=config)._restore(snapshot, own, present, force=force)

    async def _restore(
        self, snapshot: Snapshot, own: HostState, present: Identity | None, *, force: bool
    ) -> Restored:
        backup = snapshot.memory
        authorities = Authorities(backup, Sealer(snapshot.header.data_key))
        choice = NodeChoice(backup, self.config, partial(self._identity, authorities), own)
        if present is not None:
            _check_same_cluster(present, authorities)
        membership = advertised_membership(self.config)
        mesh_members.check_host(backup, membership)
        if present is None:
            survey = await choice.choose(force=force)
        else:
            survey = await choice.survey_as(present.node_id)
        me, now = survey.identity.node_id, self.clock.now()
        states = {me: own, **survey.states}
        incarnation = node_records.next_incarnation(snapshot.cluster, states, now)
        info = await self._new_member(snapshot, authorities, me, incarnation)
        await write_records(self.kv, snapshot.records)
        reports = (
            Record(describe_key(node), encode(state.report)) for node, state in states.items()
        )
        await write_records(self.kv, reports)
        survivors = node_records.surviving_managers(backup, states, survey.certified) - {me}
        running = {node: survey.addresses[node] for node in survey.states}
        peers = mesh_members.current_peers(membership, running | {me: self.config.address})
        view = await self._apply(
            (
                *steps(backup, states, survivors, me, info, incarnation, self.clock.now()),
                lambda view: mesh_members.remove_replaced(view, peers),
                lambda _: mesh_members.add_running(peers, now),
            )
        )
        await asyncio.to_thread(self._finish, survey.identity)
        _log.warning("cluster restored from a backup", node=me, incarnation=incarnation)
        result = RestoreReport(
            contents=snapshot.contents(),
            node_id=me,
            incarnation=incarnation,
            kept_tasks=report.kept_tasks(view, states),
            notes=tuple(report.notes(backup, view, me, states, survey.failures)),
        )
        return Restored(survey.identity, frozenset(survey.states), frozenset(survivors), result)

    async def recreate(
        self, chunks: AsyncIterable[bytes], own: HostState, origin: Origin
    ) -> tuple[Identity, Contents]:
        """Make this host the only node of a snapshot's cluster. No other host is contacted."""
        if origin.source is not None:
            check_destination(origin.source.destination, origin.source.credentials)
        check_request(RestoreRequest(at=origin.at))
        snapshot = await checked_snapshot(self.config, chunks)
        if (membership := advertised_membership(self.config)) is None:
            raise FailedPrecondition("this host has no mesh: use `shoal cluster create --from`")
        me = NodeID(self.ids.new())
        now = self.clock.now()
        sealer = Sealer(snapshot.header.data_key)
        incarnation = node_records.next_incarnation(snapshot.cluster, {me: own}, now)
        cluster = replace(
            with_new_authorities(snapshot.cluster, sealer, now),
            incarnation=incarnation,
            forced_at=now,
            data_path_port=self.config.vxlan_port,
        )
        # Neither the old CAs nor a replaced passphrase ever reach the new store.
        renewed = Record(CLUSTER, encode_object(cluster))
        authorities = Authorities(await memory_of([renewed]), sealer)
        info = await self._new_member(snapshot, authorities, me, incarnation)
        changes = Update(cluster), *reading_from(snapshot.memory, origin, sealer, now)
        await write_records(self.kv, _changed(snapshot.records, changes))
        record = separation.record_of(self.ids.new(), snapshot.header.taken_at, origin.at, now)
        node = Node(
            id=me,
            created_at=now,
            updated_at=now,
            spec=NodeSpec(role="manager", availability="active"),
            role=NodeRole.MANAGER,
            joined_from=self.config.address,
            manager=info,
        )
        mesh, member = initial_records(membership, me, now)
        await self._apply(
            (
                *separation.steps(snapshot.memory, record),
                lambda _: (Create(node), insert(mesh), insert(member)),
            )
        )
        identity = self._identity(authorities, me)
        await asyncio.to_thread(self._finish, identity)
        _log.warning("cluster created from a backup", node=me, incarnation=incarnation)
        return identity, snapshot.contents()

    def _subject(self, authorities: Authorities, node: NodeID) -> Subject:
        cluster, addresses = authorities.cluster().id, (self.config.address,)
        return Subject(node_id=node, role=Role.MANAGER, cluster_id=cluster, addresses=addresses)

    def _identity(self, authorities: Authorities, node: NodeID) -> Identity:
        key, subject = new_key_pem(), self._subject(authorities, node)
        signed = authorities.root().sign(
            new_csr_pem(key), subject, self.clock.now(), authorities.lifetime()
        )
        return identity_of(
            key_pem=key, certificate_pem=signed, roots_pem=authorities.roots_pem()
        )

    async def _new_member(
        self, snapshot: Snapshot, authorities: Authorities, me: NodeID, incarnation: int
    ) -> ManagerInfo:
        files = ManagerFiles(self.config)
        await asyncio.to_thread(self._begin, files, snapshot.header.data_key, authorities, me)
        await self.host.stop_etcd(purge_state=True)
        # With only the cluster ID as token, former members could mistake this etcd cluster for
        # theirs.
        token = ClusterID(f"{snapshot.cluster.id}-{incarnation}")
        member = EtcdMember(self.config, me, token, files.tls, self.host, self.kv)
        return manager_info(self.config, (await member.create()).member)

    def _begin(
        self, files: ManagerFiles, data_key: bytes, authorities: Authorities, me: NodeID
    ) -> None:
        files.mark_restore_unfinished()
        key, etcd = new_key_pem(), authorities.etcd()
        signed = etcd.sign(new_csr_pem(key), self._subject(authorities, me), self.clock.now())
        unlock_key = authorities.secrets().unlock_key
        if not unlock_key:  # first: the old key's spare copy must not be bound to the new CA
            files.save_data_key(data_key)
        files.save_tls(certificate=signed, key=key, roots=etcd.roots_pem)
        files.apply_autolock(data_key, unlock_key)

    def _finish(self, identity: Identity) -> None:
        clear_force_new_cluster_request(self.config.state)
        save_managers(self.config.state, (self.config.manager_address,))
        self.identities.save(identity)
        unfinished_restore_path(self.config).unlink()

    async def _apply(self, all_steps: Iterable[SeparationStep]) -> View:
        memory = Memory()
        feed, commit = Feed(self.kv, memory, self.rng), Commit(self.kv, memory, self.ids)
        async with asyncio.TaskGroup() as group:
            group.create_task(feed.run(), name="feed")
            await feed.ready()
            for step in all_steps:
                groups = [Group((change,), "restore") for change in step(memory)]
                outcome = await commit.write(groups)
                if outcome.conflicts:
                    raise Internal(
                        f"the new store has refused {len(outcome.conflicts)} changes"
                    )
            group.cancel()
        return memory


def with_passphrase(snapshot: Snapshot, passphrase: str, now: datetime) -> Snapshot:
    """Change it in the records to write, so that the replaced one never reaches the store."""
    origin, sealer = Origin(passphrase=passphrase), Sealer(snapshot.header.data_key)
    records = list(
        _changed(snapshot.records, reading_from(snapshot.memory, origin, sealer, now))
    )
    return replace(snapshot, records=records)


def _changed(records: Iterable[Record], changes: Iterable[Change]) -> Iterator[Record]:
    """Yield the records with some of their objects updated or deleted."""
    by_key = {object_key(change.object): change for change in changes}
    for record in records:
        if (change := by_key.get(record.key)) is None:
            yield record
        elif not isinstance(change, Delete):
            yield Record(record.key, encode_object(change.object))


def _was_beside_swarm(snapshot: Snapshot) -> bool:
    """Whether the cluster shared its hosts with Docker Swarm, using alternate ports."""
    managers = [node.manager for node in snapshot.memory.nodes() if node.manager is not None]
    return snapshot.cluster.data_path_port != USUAL.vxlan_port and any(
        manager.addr.endswith(f":{BESIDE_SWARM.port}") for manager in managers
    )


def _check_same_cluster(present: Identity, authorities: Authorities) -> None:
    cluster = authorities.cluster()
    roots = (root.encode().strip() for root in (cluster.root_ca, cluster.next_root) if root)
    if present.cluster_id != cluster.id:
        why = "the backup is from a different cluster than this host's"
    elif not any(root in present.roots_pem for root in roots):
        why = "the cluster's CA has changed since this backup, so no node would reconnect"
    else:
        return
    raise FailedPrecondition(f"{why}: to restore it anyway, run `docker swarm leave` first")
