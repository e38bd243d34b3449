"""The etcd member of this host: create, start, join as a learner, recover, stop.

The host's supervisor (`shoal.supervisor`) runs the etcd process and keeps it when the manager
restarts. `manager.nodes.membership.etcd_membership` changes the list of members.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Protocol

import structlog
from msgspec import structs

from manager.nodes.membership.etcd_flags import (
    DATA_DIRECTORY,
    Peer,
    PeerTLS,
    etcd_argv,
    initial_flags,
    peer_url,
    snapshot_entries_of,
)
from manager.nodes.membership.etcd_membership import RETRY_SECONDS, AddedLearner, MemberAPI
from manager.store.kv import KV, Member, Status
from shoal.common.host.config import HostConfig
from shoal.common.host.etcd_programs import choose_etcd
from shoal.common.host.programs.etcd_known_bugs import Version
from shoal.common.host.supervisor_messages import Reply
from shoal.common.linux.listings import matching
from shoal.model.errors import FailedPrecondition, NotFound, Unavailable
from shoal.model.formats.addresses import host_and_port
from shoal.model.ids import ClusterID, NodeID
from shoal.model.objects import ManagerInfo

_log = structlog.get_logger("manager.nodes.membership.etcd_member")

_FORCE_NEW_CLUSTER = "--force-new-cluster"
_NEW_CLUSTER = "--initial-cluster-state=new"
"""Only for one start: an etcd that loses its data later would begin a second cluster."""
# GOGC: etcd uses less memory than with Go's default of 100, and it shares the host. That costs
# a fifth more processor time while it writes.
# GOMAXPROCS: with more processors, each etcd tick would wake idle threads on them.
_ENVIRONMENT = {"GOGC": "50", "GOMAXPROCS": "1"}
_START_SECONDS = 30.0
_JOIN_SECONDS = 180.0
_POLL_SECONDS = 0.02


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
        await self._remove_other_members(status.member)
        if any(member.peer_urls != (self._url,) for member in await self._kv.member_list()):
            await self._kv.member_update(status.member, (self._url,))
        return status

    async def _remove_other_members(self, own: int) -> None:
        """Finish `--force-new-cluster`, which can leave members behind before etcd 3.5.25."""

        async def others() -> list[Member]:
            return [member for member in await self._kv.member_list() if member.id != own]

        for member in await others():
            with suppress(NotFound):
                await self._kv.member_remove(member.id)
        if left := [member.name or f"{member.id:x}" for member in await others()]:
            raise Unavailable(
                f"etcd still lists the members {', '.join(left)} after --force-new-cluster: if"
                " this error repeats, run `shoal restore --force` with a backup, which loses"
                " the changes since that backup"
            )

    async def ensure_snapshot(self) -> None:
        """Make later members copy this one's data, instead of replaying its Raft log.

        After a power cut, the data can include the last entry although the log does not mark it
        as committed. `recover` drops that entry, so a replay would give other revisions, and
        the members would disagree on every conditional write. Any snapshot prevents a replay.
        """
        snapshots = self.data_directory / "member" / "snap"

        def has_snapshot() -> bool:
            return any(matching(snapshots, "*.snap"))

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
        # COMPAT(stored 0.4): Releases before 0.5 kept the flag for a new cluster.
        if kept and _NEW_CLUSTER not in kept:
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
                await asyncio.sleep(error.retry_after or RETRY_SECONDS)

    async def _promote(
        self, member_api: MemberAPI, member: int, notify: Callable[[str], None]
    ) -> Status:
        while True:
            try:
                await member_api.promote(member)
            except Unavailable as error:
                notify(str(error))
                await asyncio.sleep(error.retry_after or RETRY_SECONDS)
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
