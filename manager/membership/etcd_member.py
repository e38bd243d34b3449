"""The etcd member of this host: start, join as a learner, promotion, removal.

The host's supervisor (`shoal.supervisor`) runs the etcd process and keeps it when the manager
restarts. `EtcdMember` is the member of this host. `EtcdMembership` changes the list of members,
on a manager that is one already; joining managers call it through `MemberAPI`. Built by
`manager.__main__` and `manager.active_manager`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Protocol

import structlog
from msgspec import Struct, structs

from manager.membership.etcd_flags import (
    DATA_DIRECTORY,
    Peer,
    PeerTLS,
    etcd_argv,
    initial_flags,
    peer_url,
    snapshot_entries_of,
)
from manager.store.kv import KV, Status
from manager.store.kv import Member as RaftMember
from shoal.common.clock import monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.etcd_known_bugs import Version
from shoal.common.host.etcd_programs import choose_etcd
from shoal.common.host.supervisor_messages import Reply
from shoal.model.errors import AlreadyExists, FailedPrecondition, NotFound, Unavailable
from shoal.model.formats.addresses import host_and_port
from shoal.model.ids import ClusterID, NodeID
from shoal.model.objects import ManagerInfo

_log = structlog.get_logger("manager.membership.etcd_member")

_FORCE_NEW_CLUSTER = "--force-new-cluster"
_NEW_CLUSTER = "--initial-cluster-state=new"
"""Only for one start: an etcd that loses its data later would begin a second cluster."""
# GOGC: etcd uses less memory than with Go's default of 100, and it shares the host. GOMAXPROCS:
# with more processors, each etcd tick would wake idle threads on them.
_ENVIRONMENT = {"GOGC": "50", "GOMAXPROCS": "1"}
_START_SECONDS = 30.0
_JOIN_SECONDS = 180.0
_POLL_SECONDS = 0.02
_RETRY_SECONDS = 0.25
# A joining manager requests its promotion four times a second; after this timeout it is
# considered gone.
_LEARNER_SECONDS = 60.0


class StoreDamaged(Unavailable):
    """This host's copy is proven to be damaged: by its files if `is_in_files`.

    `acknowledged` is the Raft entry that the files were required to have. With
    `lacks_key`, the copy itself may be intact.
    """

    def __init__(
        self,
        cause: str,
        *,
        is_in_files: bool = False,
        acknowledged: int = 0,
        lacks_key: bool = False,
    ) -> None:
        super().__init__(cause)
        self.lacks_key = lacks_key
        self.is_in_files = is_in_files
        self.acknowledged = acknowledged


class AddedLearner(Struct, frozen=True):
    """The id of a new learner, and all members including it."""

    member: int
    peers: tuple[Peer, ...]


class MemberAPI(Protocol):
    """The etcd membership changes that a joining manager requests from existing ones."""

    async def add_learner(self, name: str, peer_url: str) -> AddedLearner:
        """Add a learner. `Unavailable`, with the reason, while another manager joins.

        Can be repeated after an unknown outcome or a restart: a learner with the same address
        is replaced. If a voting member has the address: `AlreadyExists` if it is this node,
        otherwise `FailedPrecondition`.
        """
        ...

    async def promote(self, member: int) -> None:
        """Make a learner a voter; Unavailable until it is in sync, NotFound if removed."""
        ...

    async def has_member(self, peer_url: str) -> bool:
        """Whether a member, voting or not, has this address."""
        ...


class EtcdHost(Protocol):
    """The supervisor calls that a member needs; implemented by `SupervisorClient`."""

    async def start_etcd(
        self,
        argv: Sequence[str],
        env: dict[str, str] | None = None,
        once: Sequence[str] = (),
    ) -> Reply: ...

    async def stop_etcd(self, *, purge_state: bool) -> Reply: ...

    async def status(self) -> Reply: ...


def manager_info(config: HostConfig, member: int) -> ManagerInfo:
    """Return the addresses of this host's manager, and the id of its member."""
    return ManagerInfo(
        addr=config.manager_address,
        join_addr=host_and_port(config.address, config.join_port),
        member=f"{member:x}",
    )


def removal_refusal(
    members: Sequence[RaftMember], target: int, reachable: Collection[str]
) -> str:
    """Return why a member cannot be removed now, or ""; `reachable` are names of members."""
    voters = [member for member in members if not member.is_learner]
    if target not in {member.id for member in voters}:
        return ""
    rest = [member for member in voters if member.id != target]
    if not rest:
        return "attempting to demote the last manager of the swarm"
    alive = sum(member.name in reachable for member in rest)
    needed = len(rest) // 2 + 1
    if alive >= needed:
        return ""
    return (
        "can't remove member from the raft: this would result in a loss of quorum: "
        f"Removing this node leaves {alive} managers out of {len(voters)}, and the remaining "
        f"{len(rest)} need {needed}. Without a Raft quorum your swarm will be inaccessible"
    )


class EtcdMembership:
    """Implements `MemberAPI` on an existing member: adds, promotes and removes etcd members."""

    def __init__(self, kv: KV) -> None:
        self._kv = kv
        self._last_asked: dict[int, float] = {}
        # Held across awaits on purpose: Raft drops a membership change while another one is in
        # progress, and the caller would only see a timeout. Two managers can still conflict;
        # then the change is requested again.
        self._lock = asyncio.Lock()

    async def add_learner(self, name: str, peer_url: str) -> AddedLearner:
        async with self._lock:
            return await self._add_learner(name, peer_url)

    async def promote(self, member: int) -> None:
        self._last_asked[member] = monotonic()
        try:
            async with self._lock:
                await self._kv.member_promote(member)
        except FailedPrecondition as error:
            if await self._is_voter(member):
                return
            raise Unavailable(
                f"the joining manager has not caught up yet: {error}",
                retry_after=_RETRY_SECONDS,
            ) from error

    async def has_member(self, peer_url: str) -> bool:
        return any(peer_url in member.peer_urls for member in await self._kv.member_list())

    async def remove(self, member: int, reachable: Collection[str]) -> None:
        """Remove a member permanently; do nothing if it is already gone.

        `reachable` are the names (node ids) of the managers that are up now.
        `FailedPrecondition` if the others would have no quorum; `Unavailable` for some seconds
        after one of them came back.
        """
        async with self._lock:
            members = await self._kv.member_list()
            if member not in {other.id for other in members}:
                return
            if refusal := removal_refusal(members, member, reachable):
                raise FailedPrecondition(refusal)
            try:
                await self._kv.member_remove(member)
            except FailedPrecondition as error:
                # The quorum is there, but etcd counts only members that were connected for 5 s.
                raise Unavailable(
                    f"the managers have not been connected for long enough to remove one: "
                    f"{error}",
                    retry_after=1.0,
                ) from error
        self._last_asked.pop(member, None)

    async def find(self, node: NodeID) -> RaftMember:
        """Return the etcd member of a node; `NotFound` if it has none."""
        for member in await self._kv.member_list():
            if member.name == node:
                return member
        raise NotFound(f"node {node} has no member in the replicated store")

    async def _add_learner(self, name: str, peer_url: str) -> AddedLearner:
        for member in await self._kv.member_list():
            if peer_url in member.peer_urls:
                await self._remove_old_learner(member, name, peer_url)
            elif member.is_learner:
                await self._refuse_while_joining(member)
        try:
            added = await self._kv.member_add_learner((peer_url,))
        except (FailedPrecondition, NotFound) as error:
            # Another manager was faster, a member is down, or etcd still handles members that
            # `--force-new-cluster` removed. A later attempt will succeed.
            raise Unavailable(
                f"no manager can join at this moment: {error}", retry_after=1.0
            ) from error
        self._last_asked[added.id] = monotonic()
        members = await self._kv.member_list()
        peers = tuple(_peer(entry, added.id, name) for entry in members)
        return AddedLearner(added.id, peers)

    async def _remove_old_learner(self, member: RaftMember, name: str, url: str) -> None:
        if not member.is_learner:
            raise (AlreadyExists if member.name == name else FailedPrecondition)(
                f"manager {member.name or f'{member.id:x}'} is a member at {url} already: "
                f"demote or remove that node before its host joins again"
            )
        await self._kv.member_remove(member.id)

    async def _refuse_while_joining(self, learner: RaftMember) -> None:
        now = monotonic()
        last_asked = self._last_asked.setdefault(learner.id, now)
        if now - last_asked > _LEARNER_SECONDS:
            _log.warning("silent learner removed", member=f"{learner.id:x}", name=learner.name)
            await self._kv.member_remove(learner.id)
            return
        raise Unavailable(
            f"manager {learner.name or learner.peer_urls[0]} is joining: one joins at a time, "
            f"and this one waits its turn",
            retry_after=_RETRY_SECONDS,
        )

    async def _is_voter(self, member: int) -> bool:
        return any(
            other.id == member and not other.is_learner
            for other in await self._kv.member_list()
        )


def _peer(member: RaftMember, joiner: int, name: str) -> Peer:
    known = name if member.id == joiner else member.name
    return Peer(known or f"{member.id:x}", member.peer_urls[0])


class EtcdMember:
    """The etcd member of this host.

    `kv` is a client of this member's socket, `<state>/etcd/...`. Each method can be repeated
    after a failure or a restart of the manager.
    """

    def __init__(
        self,
        config: HostConfig,
        node: NodeID,
        cluster: ClusterID,
        tls: PeerTLS,
        host: EtcdHost,
        kv: KV,
    ) -> None:
        self._config = config
        self._node = node
        self._cluster = cluster
        self._tls = tls
        self._host = host
        self._kv = kv
        self._url = peer_url(config.address, config.etcd_port)
        self.data_directory = Path(config.state) / "etcd" / DATA_DIRECTORY
        self.is_joining = False

    @property
    def url(self) -> str:
        """The peer URL of this etcd member."""
        return self._url

    @property
    def has_data(self) -> bool:
        """Whether this host has etcd data: it was a member and was not purged since."""
        return (self.data_directory / "member").exists()

    async def process(self) -> Reply:
        """Return etcd's pid and command line; the latter is empty unless it should run."""
        return await self._host.status()

    async def run_as_before(self, argv: Sequence[str]) -> None:
        """Undo a `stop`, so that etcd keeps its version; `argv` is from `process`."""
        if argv:
            await self._host.start_etcd(argv, _ENVIRONMENT)

    async def create(self) -> Status:
        """Start a cluster with this one member. Return when it accepts writes."""
        if self.has_data and not (await self._host.status()).etcd_argv:
            raise FailedPrecondition(
                f"{self._config.state}/etcd holds the data of an earlier cluster: take it over"
                " with `docker swarm init --force-new-cluster`, which loses changes that only"
                " other managers have, or leave it first, which deletes that data"
            )
        initial = initial_flags("existing", (Peer(self._node, self._url),))
        await self._run(initial, once=() if self.has_data else (_NEW_CLUSTER,))
        return await self._wait_for_status(lambda status: status.leader != 0)

    async def start(self, min_etcd: Version = (), snapshot_entries: int = 0) -> Status:
        """Start this host's member; restart it for new flags, or to reach version `min_etcd`.

        `snapshot_entries` defaults to the current value. Returns when etcd responds, with or
        without a quorum. If it is still a learner (`is_learner`), call `finish_joining` next.
        """
        if not self.has_data:
            raise FailedPrecondition(
                f"{self._config.state}/etcd holds no data: this host is not a member of the"
                " replicated store and has to join again"
            )
        await self._run(await self._initial(), (), min_etcd, snapshot_entries)
        return await self._wait_for_status(lambda _: True)

    async def snapshot_entries(self) -> int:
        """Return the running etcd's `--snapshot-count`."""
        return snapshot_entries_of((await self._host.status()).etcd_argv)

    async def recover(self) -> Status:
        """Make this host the only member, keeping its data, after quorum is lost.

        The other members must never return with their old data.
        """
        if not self.has_data:
            raise FailedPrecondition(
                f"{self._config.state}/etcd holds no data to make a new cluster of"
            )
        await self._run(await self._initial(), once=(_FORCE_NEW_CLUSTER,))
        status = await self._wait_for_status(lambda status: status.leader == status.member)
        members = await self._kv.member_list()
        for learner in (member for member in members if member.is_learner):
            # Before 3.5.25, etcd keeps a learner that is in its snapshot.
            with suppress(NotFound):
                await self._kv.member_remove(learner.id)
        if any(m.id == status.member and m.peer_urls != (self._url,) for m in members):
            await self._kv.member_update(status.member, (self._url,))
        return status

    async def ensure_snapshot(self) -> None:
        """Make later members copy this one's data, instead of replaying its Raft log.

        After a power cut, the data can include the last entry although the log does not mark it
        as committed. `recover` drops that entry, so a replay would give other revisions, and
        the members would disagree on every conditional write. Any snapshot prevents a replay.
        """
        snapshots = self.data_directory / "member" / "snap"

        def has_snapshot() -> bool:
            return any(snapshots.glob("*.snap"))

        if has_snapshot():
            return
        entries = await self.snapshot_entries()
        await self.start(snapshot_entries=1)
        await self._wait_for_status(lambda _: has_snapshot())
        await self.start(snapshot_entries=entries)
        await self._wait_for_status(lambda status: status.leader == status.member)

    async def join(self, member_api: MemberAPI, report: Callable[[str], None]) -> Status:
        """Become a voting member; return when it votes and knows the leader.

        `report` is called with the reason when it has to wait. Data of an earlier membership is
        deleted: a member that returns with its old id, but without everything that it
        acknowledged, would break Raft.
        """
        async with self._join_deadline(report) as notify:
            while True:
                await self._host.stop_etcd(purge_state=True)
                learner = await self._add_as_learner(member_api, notify)
                await self._run(initial_flags("existing", learner.peers))
                await self._wait_for_status(lambda status: status.member != 0)
                try:
                    return await self._promote(member_api, learner.member, notify)
                except NotFound:
                    notify("this manager was removed while it was joining; retrying")

    async def finish_joining(
        self, member_api: MemberAPI, report: Callable[[str], None]
    ) -> Status:
        """Finish `join` after a restart of the manager; on `NotFound` call `join` again."""
        async with self._join_deadline(report) as notify:
            status = await self._wait_for_status(lambda status: status.member != 0)
            return await self._promote(member_api, status.member, notify)

    async def stop(self, *, purge_state: bool) -> None:
        """Stop etcd; with `purge_state` (for a removed member), also delete its data."""
        await self._host.stop_etcd(purge_state=purge_state)

    async def _run(
        self,
        initial: Sequence[str],
        once: Sequence[str] = (),
        min_etcd: Version = (),
        snapshot_entries: int = 0,
    ) -> None:
        before = (await self._host.status()).etcd_argv
        previous = next(iter(before), "")
        entries = snapshot_entries or snapshot_entries_of(before)
        etcd = await asyncio.to_thread(choose_etcd, self._config, previous, min_etcd)
        config = structs.replace(self._config, etcd=etcd.path)
        argv = etcd_argv(
            config, self._node, self._cluster, self._tls, initial, etcd.version, entries
        )
        await self._host.start_etcd(argv, _ENVIRONMENT, once)

    async def _initial(self) -> tuple[str, ...]:
        """Return etcd's current `--initial-cluster` flags, to avoid a restart."""
        prefixes = ("--initial-cluster-state=", "--initial-cluster=")
        argv = (await self._host.status()).etcd_argv
        kept = tuple(flag for flag in argv if flag.startswith(prefixes))
        if kept and _NEW_CLUSTER not in kept:  # releases before 0.5 kept that flag
            return kept
        return initial_flags("existing", (Peer(self._node, self._url),))

    async def _add_as_learner(
        self, member_api: MemberAPI, notify: Callable[[str], None]
    ) -> AddedLearner:
        while True:
            try:
                return await member_api.add_learner(self._node, self._url)
            except Unavailable as error:
                notify(str(error))
                await asyncio.sleep(error.retry_after or _RETRY_SECONDS)

    async def _promote(
        self, member_api: MemberAPI, member: int, notify: Callable[[str], None]
    ) -> Status:
        while True:
            try:
                await member_api.promote(member)
            except Unavailable as error:
                notify(str(error))
                await asyncio.sleep(error.retry_after or _RETRY_SECONDS)
            else:
                return await self._wait_for_status(lambda s: not s.is_learner and s.leader != 0)

    async def _wait_for_status(self, is_ready: Callable[[Status], bool]) -> Status:
        """Wait until etcd answers and `is_ready` is true."""
        try:
            async with asyncio.timeout(_START_SECONDS):
                while True:
                    try:
                        status = await self._kv.status()
                    except Unavailable:
                        await asyncio.sleep(_POLL_SECONDS)
                        continue
                    if is_ready(status):
                        return status
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError as error:
            raise Unavailable(
                f"etcd on this host was not ready within {_START_SECONDS:.0f} s: see the"
                " host's log for etcd's errors"
            ) from error

    @asynccontextmanager
    async def _join_deadline(
        self, report: Callable[[str], None]
    ) -> AsyncIterator[Callable[[str], None]]:
        """Limit the time for joining; the error names the last reason for waiting.

        Yields a function that logs and reports each new reason once.
        """
        last = "the managers did not answer"

        def notify(sentence: str) -> None:
            nonlocal last
            if sentence != last:
                _log.info("waiting to join", reason=sentence)
                report(sentence)
            last = sentence

        self.is_joining = True
        try:
            async with asyncio.timeout(_JOIN_SECONDS):
                yield notify
        except TimeoutError as error:
            raise Unavailable(
                f"this manager could not join within {_JOIN_SECONDS:.0f} s: {last}"
            ) from error
        finally:
            self.is_joining = False
