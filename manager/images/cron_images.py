"""Has one node pull each image of an app's cron jobs, long before their runs.

A run may be days after the deploy, when the login of a CI job has expired. The node keeps the
image while the job names it, and other nodes get it from there.
"""

from collections.abc import Hashable
from functools import partial

import structlog

from manager.agents.connector import AgentConnector
from manager.images.hosts import cron_image_nodes, cron_jobs
from manager.images.service_pulls import fetch_for_service
from manager.orchestration.controller_runner import Jobs
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.objects import Service

_log = structlog.get_logger(__name__)

ATTEMPTS = 3
"""A login that has expired stays so. A new one, another node or a new leader tries again."""
RETRY_SECONDS = 120.0


def has_cron_jobs(view: View) -> bool:
    return bool(cron_jobs(view))


async def pull_for(view: View, agents: AgentConnector, sealer: Sealer, job: Service) -> None:
    """Have a node that can run a job get its image; raise `ClusterError` if it cannot."""
    if not (nodes := cron_image_nodes(view, job.spec)):
        raise Unavailable("no node that is up can run it")
    await fetch_for_service(view, agents, sealer, nodes[0], job)


class CronImages:
    """Runs on the leader, for deploys that nobody follows and after the loss of a node."""

    def __init__(self, view: View, agents: AgentConnector, sealer: Sealer, jobs: Jobs) -> None:
        self._view = view
        self._pull_for = partial(pull_for, view, agents, sealer)
        self._jobs = jobs
        self._attempts: dict[Hashable, int] = {}

    async def reconcile(self) -> None:
        wanted: dict[Hashable, Service] = {
            (job.id, job.spec_version, job.registry_auth, nodes[0].id): job
            for job in cron_jobs(self._view)
            if (nodes := cron_image_nodes(self._view, job.spec))
        }
        for key in set(self._jobs.running) - wanted.keys():
            self._jobs.cancel(key)
        new = wanted.keys() - self._attempts.keys()
        self._attempts = {key: self._attempts.get(key, 0) for key in wanted}
        for key in (key for key in wanted if key in new):
            self._jobs.start(key, partial(self._attempt, key, wanted[key]))

    async def _attempt(self, key: Hashable, job: Service) -> float | None:
        self._attempts[key] += 1
        try:
            await self._pull_for(job)
        except ClusterError as error:
            _log.warning("cron job's image not pulled", job=job.spec.name, reason=str(error))
            return RETRY_SECONDS if self._attempts[key] < ATTEMPTS else None
        return None
