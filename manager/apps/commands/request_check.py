"""Checks within a request that an app responds, if no stored rollout has done so.

That is the case for `/verify`, and for a domain that is added again.
"""

from collections.abc import Collection

from manager.apps.api_views.app import app_status
from manager.apps.api_views.history import history
from manager.apps.history.failure_marks import mark_failed
from manager.apps.rollout.local_cluster import LocalCluster
from manager.apps.rollout.reporting.check_events import send_check
from manager.apps.rollout.reporting.progress import Send
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.clock import Clock
from shoal.common.deploy_checks.verification import verify
from shoal.model.api.apps.deploys import HistoryEntry, Verdict
from shoal.model.api.apps.status import AppStatus


class RequestCheck(LocalCluster):
    """Checks an app that no rollout has changed."""

    def __init__(self, operations: ClusterOperations, clock: Clock) -> None:
        super().__init__(operations)
        self._clock = clock

    async def app_status(self, app: str) -> AppStatus:
        return app_status(self._view, app, self._operations.me)

    async def history(self, app: str) -> list[HistoryEntry]:
        return history(self._view, app)

    async def mark_failed(self, app: str, version: int) -> None:
        await mark_failed(self._operations, self._clock, app, str(version))

    async def send_verified(
        self,
        send: Send,
        verdict: Verdict,
        names: Collection[str] = (),
        timeout: int = 0,
        email: str = "",
    ) -> None:
        """Send the verdict, after checking the named services (default: all)."""
        await send_check(
            send, verdict, lambda display: verify(self, verdict, display, timeout, names, email)
        )
