"""Log servers that have not accepted a node's lines for minutes."""

from collections import defaultdict
from collections.abc import Iterator

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.wording import listed, sentences
from manager.state.view import View, is_lost
from shoal.model.api.host_usage import FailingLogServer
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity

PATIENCE_SECONDS = 300


def unreachable_log_servers(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield one problem for each server, with the nodes that cannot reach it."""
    servers = defaultdict[str, dict[str, FailingLogServer]](dict)
    for node in view.nodes():
        if (usage := facts.usages.get(node.id)) and not is_lost(node):
            for server in usage.failing_log_servers:
                if server.seconds >= PATIENCE_SECONDS:
                    servers[server.address][node.name] = server
    for address, nodes in servers.items():
        hosts = sorted(nodes)
        yield Problem(
            id=f"log-server/{address}",
            # COMPAT(peer 0.8): Its clients cannot decode a new kind.
            kind=ProblemKind.NODE_UNREACHABLE,
            severity=Severity.WARNING,
            title=f"The log server {address} is unreachable",
            reason=sentences(
                f"{listed(hosts)} could not send lines to it for over"
                f" {PATIENCE_SECONDS // 60} minutes: {nodes[hosts[0]].error}",
                "Unsent lines wait on the node, until their log is rotated or their container"
                " is removed",
            ),
            hosts=tuple(hosts),
            actions=(
                Action(
                    label="Start the server, or check its address here or under `logging`",
                    command="shoal cluster log-driver",
                ),
            ),
        )
