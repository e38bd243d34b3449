"""Chooses which of the backup's managers this host replaces, taking its node ID.

Agents accept only the managers listed in their last assignment, so the restore tries a
certificate for each of the backup's managers.
"""

import asyncio
from collections.abc import Callable

from manager.backup.cluster_restore.survey import Survey
from manager.state.view import View
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import Identity
from shoal.model.cluster_backups import HostState
from shoal.model.defaults import heartbeat_interval
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.objects import Node

_LONGEST_WAIT_SECONDS = 15


class NodeChoice:
    """Picks the node ID for this host.

    `sign` issues a certificate; `own` is the local state.
    """

    def __init__(
        self,
        backup: View,
        config: HostConfig,
        sign: Callable[[NodeID], Identity],
        own: HostState,
    ) -> None:
        self._backup = backup
        self._config = config
        self._sign = sign
        self._own = own

    async def survey_as(self, me: NodeID) -> Survey:
        """Query all nodes using this node's identity."""
        survey = Survey(self._sign(me), self._config.agent_port)
        peers = {peer.node_id: peer.address for peer in self._own.assignments.mesh.peers}
        known = {
            node.id: node.addr for node in self._backup.nodes() if node.addr and not node.left
        }
        await survey.ask(peers | known)
        return survey

    async def choose(self, *, force: bool) -> Survey:
        """Pick the lost manager that the fewest nodes reject, and return its survey."""
        managers = [node for node in self._backup.nodes() if node.manager is not None]
        surveys: list[Survey] = []
        for node in sorted(managers, key=self._unlikeness):
            survey = await self.survey_as(node.id)
            if node.id not in survey.states and node.id not in survey.refusing:
                surveys.append(survey)
                if not survey.refusing:
                    break
        if not surveys:
            names = ", ".join(node.name for node in managers)
            raise FailedPrecondition(
                f"every manager of the backup still runs ({names}): stop one, or run `shoal"
                " restore --force` on one of them; changes since the backup are lost"
            )
        best = min(surveys, key=lambda each: len(each.refusing))
        return best if force else await self._checked(best)

    def _unlikeness(self, node: Node) -> tuple[bool, bool]:
        return node.hostname != self._config.hostname, node.addr != self._config.address

    async def _checked(self, survey: Survey) -> Survey:
        """Refuse if the cluster has a working manager, or no node would reconnect."""
        if _working_manager(survey):  # agents notice a lost manager after two heartbeats
            seconds = 3 * heartbeat_interval(self._backup.cluster()).total_seconds()
            await asyncio.sleep(min(seconds, _LONGEST_WAIT_SECONDS))
            survey = await self.survey_as(survey.identity.node_id)
        if manager := _working_manager(survey):
            raise FailedPrecondition(
                f"the cluster still has a working manager at {manager}: join it, or add"
                " --force to take over its nodes; its changes since the backup are lost"
            )
        if not survey.states and (survey.other_ca or survey.refusing):
            changed = "managers have" if survey.refusing else "CA has"
            raise FailedPrecondition(
                f"no running node would reconnect: the cluster's {changed} changed since"
                " this backup. Use a newer one, or add --force and rejoin the nodes"
            )
        return survey


def _working_manager(survey: Survey) -> str:
    return max((state.manager for state in survey.states.values()), default="")
