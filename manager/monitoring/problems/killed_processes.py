"""Services whose tasks keep running while the kernel kills processes in them."""

from collections import defaultdict
from collections.abc import Container, Iterator

from manager.monitoring.problems.advice import raise_memory_limit
from manager.monitoring.problems.causes import memory_limit
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import sentences, size
from manager.state.serving import is_wanted_and_running
from manager.state.view import View, is_lost
from shoal.model.api.host_usage import OOM_KILL_SECONDS
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.ids import TaskID
from shoal.model.objects import Node, Task

_REPEATED = 3


def killed_processes(view: View, facts: Facts, troubled: Container[str]) -> Iterator[Problem]:
    """Yield a problem for each such service, unless it has another one."""
    found = defaultdict[str, list[tuple[int, Task, Node]]](list)
    for node in view.nodes():
        usage = facts.usages.get(node.id)
        for entry in usage.oom_kills if usage and not is_lost(node) else ():
            task = view.task(TaskID(entry.task))
            if task and is_wanted_and_running(task) and (own := view.service(task.service_id)):
                found[own.spec.name].append((entry.kills, task, node))
    for name, tasks in found.items():
        if name not in troubled:
            yield _problem(view, name, tasks)


def _problem(view: View, name: str, tasks: list[tuple[int, Task, Node]]) -> Problem:
    kills, (_, task, _) = sum(entry[0] for entry in tasks), max(tasks, key=lambda e: e[0])
    limit, make = memory_limit(task), ServiceActions(view, [task.service_spec])
    return Problem(
        id=f"service/{name}",
        kind=ProblemKind.OUT_OF_MEMORY,
        severity=Severity.ERROR if kills >= _REPEATED else Severity.WARNING,
        title=f"{name} loses processes: it runs out of memory",
        reason=sentences(
            f"The kernel has killed {kills} of its processes in the last"
            f" {OOM_KILL_SECONDS // 60} minutes, although its tasks keep running",
            f"Its limit is {size(limit)}" if limit else "It has no limit: the host ran out",
        ),
        services=(name,),
        hosts=tuple(sorted({node.name for _, _, node in tasks})),
        task_id=task.id,
        actions=(raise_memory_limit(make, limit) if limit else make.edit(), make.logs()),
    )
