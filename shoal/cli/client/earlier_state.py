"""Tells a user that the cluster's store has returned to an earlier state."""

from shoal.cli.client.api import Client
from shoal.cli.client.host_info import SwarmState
from shoal.model.api.problems import EARLIER_STATE, Problem
from shoal.model.api.routes.shoal_routes import PROBLEMS
from shoal.model.errors import FailedPrecondition
from shoal.model.stored_causes import Why, parse_cause


def check_not_refused(state: SwarmState) -> None:
    """Raise the managers' explanation if they refuse this host for its newer state."""
    if parse_cause(state.error).kind is Why.EARLIER_STATE:
        raise FailedPrecondition(state.error)


async def earlier_state_problem(manager: Client) -> Problem | None:
    """Return the problem that a manager refuses nodes for their newer state, if it does."""
    problems = await manager.get(PROBLEMS.path(), list[Problem])
    return next((problem for problem in problems if problem.id == EARLIER_STATE), None)
