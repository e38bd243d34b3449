"""Runs a `GitJob` on an agent. A host without git sources imports none of their messages."""

from collections.abc import AsyncGenerator, Callable
from typing import TYPE_CHECKING

from manager.agents.connector import AgentConnector
from manager.state.view import View
from shoal.model.api.routes.git_routes import GIT_JOB
from shoal.model.errors import NotFound
from shoal.model.ids import NodeID

if TYPE_CHECKING:
    from shoal.model.git.jobs import GitEvent, GitJob

RunGitJob = Callable[["GitJob"], AsyncGenerator["GitEvent"]]


def run_git_job(
    agents: AgentConnector, view: View, node: NodeID, job: GitJob
) -> AsyncGenerator[GitEvent]:
    from manager.agents.job_streams import job_events
    from shoal.model.git.jobs import GitEvent

    if (host := view.node(node)) is None:
        raise NotFound(f"node {node} not found")
    return job_events(agents, host, GIT_JOB, job, GitEvent)
