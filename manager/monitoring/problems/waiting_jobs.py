"""Names the jobs that wait for a node whose host answers, and the ways to end that wait."""

from shlex import quote
from typing import NamedTuple

from manager.monitoring.problems.wording import listed
from manager.state.app_policies.job_runs import is_unattended_run
from manager.state.view import View
from shoal.model.access.api import Role
from shoal.model.api.problems import Action
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_job
from shoal.model.objects import Node


class WaitingJobs(NamedTuple):
    """A part of the problem of a lost node. `services` are full names."""

    services: tuple[str, ...]
    sentences: tuple[str, ...]
    actions: tuple[Action, ...]


def waiting_jobs(view: View, node: Node) -> WaitingJobs:
    """Return what the runs that may still be in progress on a node mean for their services."""
    runs = (task for task in view.tasks_of_node(node.id) if is_unattended_run(view, task))
    services = filter(None, (view.service(task.service_id) for task in runs))
    specs = dict(sorted({service.spec.name: service.spec for service in services}.items()))
    sentences, actions = [], []
    if jobs := [name for name, spec in specs.items() if is_job(spec)]:
        sentences.append(
            f"A run of {listed(jobs)} may still be in progress there, so no other run starts"
            " until Shoal runs there again, the host is powered off, or the node is removed"
        )
    if others := [name for name in specs if name not in jobs]:
        sentences.append(
            f"No other node takes over {listed(others)}, which may be a job that is still in"
            " progress there"
        )
        for name in others:
            target = f"{app_of(specs[name].labels)}/{short_name(specs[name])}"
            label = f"If {name} may run twice at once, start it on another node"
            actions.append(
                Action(
                    label=label,
                    command=f"shoal app restart {quote(target)}",
                    role=Role.DEPLOYER,
                )
            )
    return WaitingJobs(tuple(specs), tuple(sentences), tuple(actions))
