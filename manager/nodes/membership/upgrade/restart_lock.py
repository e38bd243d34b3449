"""A lock (the "turn") that makes managers restart one at a time.

The turn is a key under a lease, so it is released if a host loses power.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

import structlog

from manager.nodes.membership.port_probe import Probe, is_listening
from manager.store import keys
from manager.store.codec import decode
from manager.store.kv import KV, CreateRevisionIs, Get, LeaseNotFound, Put, RangeResult
from manager.store.lease import HeldLease, LeaseSettings, grant
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable
from shoal.model.objects import Node, NodeReport
from shoal.model.store_health import STORE_DOWN

_log = structlog.get_logger(__name__)

PATIENCE_SECONDS = 180.0
"""How long to wait for each blocking condition, such as another manager's restart."""

# The lease cannot be renewed while this host's own member restarts.
_LEASE = LeaseSettings(ttl=120, renew_every=0.05, retry_every=0.01)
_POLL_SECONDS = 1.0
_FOR_REBOOT = b" (rolling reboot)"


class _Manager(NamedTuple):
    hostname: str
    serves: bool = False
    session_revision: int = 0

    @property
    def is_up(self) -> bool:
        return self.serves and self.session_revision > 0


class RestartTurn:
    """The restart lock of the manager whose etcd member `kv` is connected to.

    Args:
        is_listening: whether a manager serves at an address.
        report: called with each new reason for waiting.
    """

    def __init__(self, kv: KV, is_listening: Probe, report: Callable[[str], None]) -> None:
        self._kv = kv
        self._is_listening = is_listening
        self._report = report
        self._revision = 0
        self._lease: HeldLease | None = None

    @asynccontextmanager
    async def taken(self) -> AsyncIterator[None]:
        """Hold the restart lock, acquired once restarting would not break quorum.

        Raises:
            Unavailable: timed out; the message says what still blocks the restart.
        """
        try:
            await self._wait(self._try_to_take)
            assert self._lease is not None  # noqa: S101 - the turn is attached to it
            async with asyncio.TaskGroup() as group:
                group.create_task(self._lease.keep(), name="lease of the turn")
                yield
                group.cancel()
        finally:
            if self._lease is not None:
                await self._lease.revoke()

    async def wait_for_member(self) -> None:
        """Wait until this host's etcd member has caught up, as shown by a read."""

        async def read() -> str:
            await self._kv.range(keys.RESTARTING_KEY)
            return ""

        await self._wait(read)

    async def wait_for_host(self) -> None:
        """Wait until this host's manager is serving and its agent has a new session."""
        await self._wait(self._own_obstacle)

    async def _wait(self, find_obstacle: Callable[[], Awaitable[str]]) -> None:
        first_seen: dict[str, float] = {}
        while True:
            try:
                obstacle = await find_obstacle()
            except Unavailable:
                obstacle = "the store does not answer"
            if not obstacle:
                return
            if obstacle not in first_seen:
                first_seen[obstacle] = monotonic()
                self._report(obstacle)
            if monotonic() - first_seen[obstacle] > PATIENCE_SECONDS:
                raise Unavailable(f"after {PATIENCE_SECONDS:.0f} s, {obstacle}")
            await asyncio.sleep(_POLL_SECONDS)

    async def _try_to_take(self) -> str:
        me, _ = await self._managers()
        lease = await self._renewed_lease()
        key = keys.RESTARTING_KEY
        put = Put(key, me.hostname.encode(), lease.id)
        result = await self._kv.txn((CreateRevisionIs(key, 0),), (put,), (Get(key),))
        found = result.responses[0]
        if isinstance(found, RangeResult) and found.kvs[0].lease != lease.id:
            return f"manager {found.kvs[0].value.decode()} is restarting"
        self._revision = result.revision
        me, others = await self._managers()
        down = [other.hostname for other in others if not other.is_up]
        quorum = (len(others) + 1) // 2 + 1
        if not down or not me.serves or len(others) - len(down) >= quorum:
            return ""
        await lease.revoke()  # a manager that is down may need the turn to come back
        self._lease = None
        return f"the cluster needs this manager while these are down: {', '.join(down)}"

    async def _renewed_lease(self) -> HeldLease:
        """Return the lock's lease, reused in case an unconfirmed write holds it."""
        now = monotonic()
        if self._lease is not None and self._lease.until - now < _LEASE.ttl * 0.75:
            await self._lease.revoke()
            self._lease = None
        self._lease = self._lease or await grant(self._kv, _LEASE)
        return self._lease

    async def _own_obstacle(self) -> str:
        me, _ = await self._managers()
        is_back = me.serves and me.session_revision > self._revision
        return "" if is_back else "this manager is not back yet"

    async def _managers(self) -> tuple[_Manager, list[_Manager]]:
        """Return this manager and the other voters."""
        own = (await self._kv.status()).member
        voters = [member for member in await self._kv.member_list() if not member.is_learner]
        found = {member.id: await self._manager(member.name) for member in voters}
        return found.pop(own, _Manager("")), list(found.values())

    async def _manager(self, node: str) -> _Manager:
        wanted = (f"{keys.ROOT}node/{node}", keys.describe_key(node), keys.session_key(node))
        record, report, session = [(await self._kv.range(key.encode())).kvs for key in wanted]
        description = decode(report[0].value, NodeReport).description if report else None
        hostname = description.hostname if description else node
        manager = decode(record[0].value, Node).manager if record else None
        is_out = description is not None and STORE_DOWN in description.engine.plugins
        serves = manager is not None and not is_out and await self._is_listening(manager.addr)
        return _Manager(hostname, serves, session[0].mod_revision if session else 0)


class RebootTurn:
    """The restart lock, as the leader holds it for a manager that reboots.

    The key's value tells it from a host's own lock, so the next leader takes it over.
    """

    def __init__(self, kv: KV) -> None:
        self._kv = kv
        self._may_hold = True

    async def hold(self, hostname: str) -> str:
        """Take or renew the lock. If another manager has it, return that one's name."""
        key, self._may_hold = keys.RESTARTING_KEY, True
        while True:
            if not (found := (await self._kv.range(key)).kvs):
                lease = await grant(self._kv, _LEASE)
                put = Put(key, hostname.encode() + _FOR_REBOOT, lease.id)
                if (await self._kv.txn((CreateRevisionIs(key, 0),), (put,))).succeeded:
                    return ""
                await lease.revoke()
            elif not found[0].value.endswith(_FOR_REBOOT):
                return found[0].value.decode()
            else:
                with suppress(LeaseNotFound):  # it has just expired
                    await self._kv.lease_keepalive(found[0].lease)
                    return ""
                await asyncio.sleep(_POLL_SECONDS)

    async def release(self) -> None:
        """Release the lock if this or an earlier leader holds it."""
        if not self._may_hold:
            return
        for found in (await self._kv.range(keys.RESTARTING_KEY)).kvs:
            if found.value.endswith(_FOR_REBOOT):
                with suppress(LeaseNotFound):
                    await self._kv.lease_revoke(found.lease)
        self._may_hold = False


@asynccontextmanager
async def turn_for_etcd(kv: KV) -> AsyncIterator[None]:
    """Hold the restart lock while the local etcd member restarts and catches up."""
    turn = RestartTurn(kv, is_listening, lambda why: _log.info("etcd waits", reason=why))
    async with turn.taken():
        yield
        await turn.wait_for_member()
