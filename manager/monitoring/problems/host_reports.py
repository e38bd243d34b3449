"""Problems that hosts report about themselves."""

from collections.abc import Iterator
from shlex import quote

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.hosts import on_host
from manager.monitoring.problems.quorum import is_lost
from manager.view import View
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import OF_HOST, Action, Problem

_DOCTOR = Remedy(label="Check the host", command="shoal doctor")


def reported_problems(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield the problems in the last report of each node that is not lost."""
    for node in view.nodes():
        if (usage := facts.usages.get(node.id)) is None or is_lost(node):
            continue
        for problem in usage.problems:
            yield Problem(
                id=f"{OF_HOST}{node.id}/{problem.id}",
                kind=problem.kind,
                severity=problem.severity,
                title=f"{node.name}: {problem.title}",
                reason=problem.reason,
                since=problem.since,
                hosts=(node.name,),
                actions=tuple(
                    Action(
                        label=remedy.label,
                        command=on_host(view, node, quote(remedy.command or _DOCTOR.command)),
                    )
                    for remedy in problem.remedies or (_DOCTOR,)
                ),
            )
