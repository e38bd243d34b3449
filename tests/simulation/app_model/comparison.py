"""Compares what runs, and what the API reports, with the model."""

import asyncio
from datetime import timedelta
from operator import methodcaller

from manager.orchestration.tasks.readiness import readiness_of
from manager.state.view import is_stopped
from shoal.model.access.records import AppUser
from shoal.model.api.apps.git_sources import LIVE, BranchState
from shoal.model.git.sources import GitBranch
from shoal.model.rollouts import AppRollout
from shoal.model.states import TaskState, UpdateState
from tests.simulation.app_model.cluster import Cluster
from tests.simulation.app_model.owner import Owner
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.app_model.specs import CRASH, SERVICES
from tests.simulation.app_model.witness import Rest

_QUIET_SECONDS = 8
_PATIENCE_SECONDS = 600
_FIRST_CRASHES = timedelta(seconds=10)
"""A new service has no update to wait for, and has failed only after its third crash."""


def compare_specs(owner: Owner) -> None:
    cluster, model = owner.cluster, owner.model
    services = {name: cluster.service(name) for name in SERVICES}
    specs = {name: cluster.described(service.spec) for name, service in services.items()}
    model.observe("the specs", specs, lambda app: app.specs)
    stopped = {name for name in SERVICES if is_stopped(cluster.memory, services[name])}
    model.observe("the stopped services", stopped, lambda app: app.stopped)
    rollout = cluster.memory.keyed(AppRollout, "shop")
    if not rollout.is_running:
        model.observe("the rollout's steps", {}, lambda app: app.steps)


async def wait_for_rest(cluster: Cluster) -> None:
    """Wait until only a command can change the app."""
    quiet = 0
    for _ in range(_PATIENCE_SECONDS):
        await asyncio.sleep(1)
        quiet = 0 if _is_busy(cluster) else quiet + 1
        if quiet >= _QUIET_SECONDS and not _has_task_under_way(cluster):
            return
    raise Difference("the app does not come to rest")


async def align_timers(owner: Owner) -> None:
    """Let `web` fall asleep, and a crashing dependency exit, so that twins begin alike."""
    cluster = owner.cluster
    if owner.shape.sleeps:
        await owner.idle()
        await wait_for_rest(cluster)
    worker = cluster.services().get("worker")
    if not (owner.shape.depends and worker) or is_stopped(cluster.memory, worker):
        return
    if cluster.described(worker.spec).has(CRASH, "worker"):
        for runs in (True, False):
            for _ in range(_PATIENCE_SECONDS):
                if bool(readiness_of(cluster.memory, worker).running) == runs:
                    break
                await asyncio.sleep(0.1)


def _is_busy(cluster: Cluster) -> bool:
    view = cluster.memory
    return (
        bool(cluster.git.building)
        or any(
            cluster.manager.clock.now() < service.created_at + _FIRST_CRASHES
            and cluster.described(service.spec).has(CRASH, key)
            for key, service in cluster.services().items()
        )
        or any(r.is_running and not r.is_held for r in view.all_keyed(AppRollout))
        or any(
            service.update_status.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
            for service in cluster.services().values()
            if service.update_status and not is_stopped(view, service)
        )
    )


def _has_task_under_way(cluster: Cluster) -> bool:
    """Whether a service falls asleep or a cron job runs."""
    return any(
        not task.ended
        and (task.job_iteration is not None or not task.wanted)
        and not cluster.described(task.service_spec).has(CRASH, key)
        for key, service in cluster.services().items()
        for task in cluster.memory.tasks_of_service(service.id)
    )


def compare_at_rest(owner: Owner, now: Rest) -> None:
    model = owner.model
    for name in SERVICES:
        _compare_tasks(owner, name)
    state, history = now.verdict, now.history
    model.observe("the stored verdict", state, lambda app: "held" if app.steps else app.verdict)
    _compare_commit(owner, state)
    owner.compare_history(history)
    for name, setting in now.settings.items():
        found = set(setting["Pending"]), setting["Failed"]
        model.observe(
            f"where {name} is pending, and if it failed", found, methodcaller("pending", name)
        )
    is_partial = bool(now.status.get("Behind"))
    model.observe("whether it is partly updated", is_partial, methodcaller("is_partly_updated"))


def _compare_commit(owner: Owner, verdict: str) -> None:
    """A commit waits or has the result of its rollout, and no token outlives that."""
    view = owner.cluster.memory
    if (branch := view.keyed(GitBranch, "shop")) is None:
        return
    is_waiting = branch.state == BranchState.QUEUED
    owner.model.observe("whether a commit waits", is_waiting, lambda app: bool(app.pushed))
    rollout = view.keyed(AppRollout, "shop")
    if rollout.caller.name == "git:shop" and not is_waiting:
        found = "succeeded" if branch.state in LIVE else branch.state
        if found != verdict:
            raise Difference(f"the commit is {branch.state}, but its rollout has {verdict}")
    if view.all_keyed(AppUser) and not rollout.is_running:
        raise Difference("a token is left")


def compare_exit_status(owner: Owner) -> None:
    """A client that has followed its rollout to the end gets the stored verdict."""
    if not owner.client.done():
        raise Difference("the client still waits")
    verdict = owner.output[-1].get("Verdict") if owner.output else None
    if (
        verdict
        and owner.cluster.memory.keyed(AppRollout, "shop").caller.name != "git:shop"
        and any(event.get("IsStored") for event in owner.output)
        and not verdict.get("IsHeld")
    ):
        found = "succeeded" if verdict["Succeeded"] else "failed"
        owner.model.observe("the client's verdict", found, lambda app: app.verdict)


def _compare_tasks(owner: Owner, name: str) -> None:
    cluster = owner.cluster
    running = [
        cluster.described(task.service_spec).task
        for task in cluster.memory.tasks_of_service(cluster.service(name).id)
        if task.status.state is TaskState.RUNNING
    ]

    def expected(app) -> list | None:
        if name in app.stopped:
            return []
        spec = app.specs[name]
        return None if app.health[name] == "broken" else [spec.task] * spec.replicas

    owner.model.observe(f"the tasks of {name}", running, expected)
