"""Check that the cluster's store is not older than its nodes, as after a VM snapshot."""

from collections.abc import Iterator

from shoal.cli.doctor.agent_api import ask_agent
from shoal.cli.doctor.finding import CheckedHost, Finding, problem
from shoal.common.error_text import printable
from shoal.model.api.problems import EARLIER_STATE
from shoal.model.api.routes.docker_routes import INFO
from shoal.model.api.routes.shoal_routes import PROBLEMS
from shoal.model.stored_causes import Why, parse_cause


def earlier_state(host: CheckedHost) -> Iterator[Finding]:
    """Report that the managers refuse this node, or that this manager refuses others."""
    swarm = (ask_agent(host, INFO.path()) or {}).get("Swarm", {})
    if parse_cause(error := swarm.get("Error", "")).kind is Why.EARLIER_STATE:
        cause, _, advice = printable(error).partition(". ")
        yield problem(cause, advice)
    elif swarm.get("ControlAvailable") and not error:
        for found in ask_agent(host, PROBLEMS.path()) or ():
            if found["ID"] == EARLIER_STATE:
                yield problem(found["Title"], printable(found["Reason"]))
