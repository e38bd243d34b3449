"""What controllers use outside the cluster: backup storage, alert channels, HTTP ports."""

import asyncio
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import NoReturn

from typing_extensions import override

from manager.agents.connector import AgentConnector
from manager.ingress.certificates.challenge_check import ChallengeCheck, NotAnswered
from manager.monitoring.alerts.local_copy import LocalCopy
from manager.monitoring.alerts.messages import Message
from manager.traffic.agent_stream import follow_agent
from shoal.model.alerts import AlertChannel
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backup import BackupSchedule
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.traffic import NodeTraffic, TrafficQuery
from tests.doubles.dns_provider import MemoryProvider

BACKUP_SECONDS = 1.0


class OutsideServices:
    """Records what the managers send. It outlives them, as do the files on their disks.

    Attributes:
        backups: the manager that took each backup.
        storage_error: raised instead of saving a backup.
    """

    def __init__(self) -> None:
        self.backups: list[NodeID] = []
        self.alerts: list[Message] = []
        self.storage_error: Exception | None = None
        self.dns = MemoryProvider()
        self._alert_files: dict[NodeID, bytes] = {}

    async def save_backup(
        self, manager: NodeID, schedule: BackupSchedule, _: datetime | None
    ) -> str:
        await asyncio.sleep(BACKUP_SECONDS)
        if self.storage_error is not None:
            raise self.storage_error
        self.backups.append(manager)
        return f"{schedule.spec.destination.location}/{len(self.backups)}"

    def open_volume_backups(self, _source: BackupSource, _mark: str) -> NoReturn:
        raise Unavailable("simulated hosts have no restic")

    async def deliver_alert(
        self, _channel: AlertChannel, message: Message | None, _now: datetime
    ) -> None:
        await asyncio.sleep(0.1)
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
