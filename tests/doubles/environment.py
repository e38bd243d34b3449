"""The `Environment` of managers in tests. Nothing in it leaves the process."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import datetime
from functools import partial
from typing import Any, NoReturn, override

from msgspec.structs import replace

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.agents.git_jobs import run_git_job
from manager.cluster_objects.operations import RandomSources
from manager.daemon.wiring import Environment
from manager.ingress.certificates.challenge_check import ChallengeCheck, NotAnswered
from manager.ingress.traffic.agent_stream import follow_agent
from manager.monitoring.alerts.local_copy import LocalCopy
from manager.monitoring.alerts.messages import Message
from manager.nodes.membership.port_probe import is_host_up, is_listening
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.host.config import HostConfig
from shoal.model.cluster_backups import BackupSchedule
from shoal.model.errors import Unavailable, Unimplemented
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import AlertChannel
from shoal.model.traffic import NodeTraffic, TrafficQuery
from tests.doubles.dns_provider import MemoryProvider
from tests.doubles.probes import probe_by_image

BACKUP_SECONDS = 1.0


async def _unanswered(*_: object) -> NoReturn:
    raise TimeoutError


class OutsideServices:
    """Records what the managers send. It outlives them, as do the files on their disks.

    Attributes:
        send_syn: opens a connection from a manager to an address.
        backups: the manager that took each backup.
        storage_error: raised instead of saving a backup.
        alert_error: raised instead of delivering an alert.
        addresses: the IP addresses of each domain.
    """

    def __init__(self, send_syn: Callable[..., Awaitable[Any]] = _unanswered) -> None:
        self.send_syn = send_syn
        self.backups: list[NodeID] = []
        self.alerts: list[Message] = []
        self.storage_error: Exception | None = None
        self.alert_error: Exception | None = None
        self.dns = MemoryProvider()
        self.addresses: dict[str, set[str] | None] = {}
        self._alert_files: dict[NodeID, bytes] = {}

    def environment(
        self,
        node: NodeID,
        kv: KV,
        memory: Memory,
        clock: Clock,
        random: RandomSources,
        **replaced: Any,
    ) -> Environment:
        """Return a manager's environment, with other values in the `replaced` fields."""
        agents, send_syn = self.agents(node), partial(self.send_syn, node)
        environment = Environment(
            config=HostConfig(),
            kv=kv,
            clock=clock,
            random=random,
            agents=agents,
            ask_agent=partial(agent_http.get, agents),
            is_listening=partial(is_listening, connect=send_syn),
            is_host_up=partial(is_host_up, connect=send_syn),
            is_host_up_at=partial(is_host_up, connect=send_syn),
            backups=RecordedBackups(self, node),
            deliver_alert=self.deliver_alert,
            alert_copy=partial(self.alert_copy, node),
            challenge_check=ClosedPort80(memory, resolve=self.resolve),
            ask_ingress=self.ask_ingress,
            dns=self.dns,
            resolve=self.resolve,
            probe_service=probe_by_image,
            free_disk=lambda: 1 << 40,
            follow_traffic=partial(self.follow_traffic, node),
            run_git_job=partial(run_git_job, agents, memory, node),
        )
        return replace(environment, **replaced)

    async def resolve(self, name: str) -> set[str] | None:
        return self.addresses.get(name, set())

    async def deliver_alert(
        self, _channel: AlertChannel, message: Message | None, _now: datetime
    ) -> None:
        await asyncio.sleep(0.1)
        if self.alert_error is not None:
            raise self.alert_error
        if message is not None:
            self.alerts.append(message)

    async def ask_ingress(self, _address: str) -> str:
        """Simulated hosts have no port 80."""
        await asyncio.sleep(0.1)
        return ""

    def agents(self, _manager: NodeID) -> AgentConnector:
        return UnreachableAgents()

    async def follow_traffic(
        self,
        manager: NodeID,
        node: NodeID,
        query: TrafficQuery,
        receive: Callable[[NodeTraffic], None],
    ) -> None:
        await follow_agent(self.agents(manager), node, query, receive)

    def alert_copy(self, manager: NodeID) -> LocalCopy:
        files = self._alert_files
        return LocalCopy(files.get(manager, b""), partial(files.__setitem__, manager))


class RecordedBackups:
    """Only records a scheduled backup: there is no etcd to read, and no restic."""

    def __init__(self, outside: OutsideServices, manager: NodeID) -> None:
        self._outside, self._manager = outside, manager

    async def save(self, schedule: BackupSchedule, _: datetime | None) -> str:
        await asyncio.sleep(BACKUP_SECONDS)
        if self._outside.storage_error is not None:
            raise self._outside.storage_error
        self._outside.backups.append(self._manager)
        return f"{schedule.spec.destination.location}/{len(self._outside.backups)}"

    async def probe(self, _: object) -> None:
        if self._outside.storage_error is not None:
            raise self._outside.storage_error

    async def mark(self, _: object) -> dict:
        return {}

    def _missing(self, *_: object) -> NoReturn:
        raise Unimplemented("simulated hosts have no backup files")

    content = verify = times_at = open_volumes = _missing


class UnreachableAgents:
    """Simulated agents have sessions, but no Engine API."""

    async def connect(self, node: NodeID) -> NoReturn:
        raise Unavailable(f"the agent of node {node} does not answer")


class ClosedPort80(ChallengeCheck):
    """No host answers HTTP-01 challenges, so an order fails before it reaches the CA."""

    @override
    async def wait_until_answered(
        self, name: str, token: str, response: str, *, is_retry: bool = False
    ) -> None:
        raise NotAnswered(f"port 80 of {name} is closed")
