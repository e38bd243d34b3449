"""Chooses the services that restart after a restore, because they use a restored service.

A client may have cached later data, and MongoDB's drivers refuse a primary of an earlier term.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from shlex import join
from typing import NamedTuple

from manager.agents.node_queries import AskAgent
from manager.apps.plan.container_data import restart_risks
from manager.backup.volume_restore.initiators import is_initiator, may_write
from manager.backup.volume_restore.running_jobs import planned_stops, running_jobs
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.store_writer import WriteChecks
from manager.orchestration.tasks.readiness import (
    PAUSED,
    finished_run,
    readiness_of,
    update_state,
)
from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.role_table import Occasion, other_data_notice, ruling
from manager.state.app_policies.service_calls import used_services
from manager.state.app_policies.service_data import ran_before_restore
from manager.state.app_policies.waiting_replicas import has_present_task
from manager.state.member_groups import is_certain_member
from manager.state.view import View, is_stopped
from manager.store.memory import Memory
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.risks import RiskKind
from shoal.model.apps.versions import short_name
from shoal.model.backups.volume_backups import DUMP, RestoredVolume
from shoal.model.defaults import is_job
from shoal.model.errors import Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service

_NAMED = 10


class Clients(NamedTuple):
    """The full names of the services that restart or run again, and the plan's sentences."""

    names: tuple[str, ...] = ()
    effects: tuple[str, ...] = ()
    initiators: tuple[str, ...] = ()


def start_order(
    view: View, app: str, initiators: Sequence[str], dumped: set[str]
) -> dict[str, list[str]]:
    """Return `used_services`, in which a replica set and its clients also use its initiator.

    A member may get healthy only through that job, unless the job waits for its health.
    """
    used, waits = used_services(view, app), stored_dependencies(view, app)
    direct = {name: set(others) for name, others in used.items()}
    for job in used.keys() & initiators:
        members = dumped.intersection(used[job])
        clients = {n for n in used if n not in used[job] and not members.isdisjoint(used[n])}
        is_late = any(waits.get(job, {}).get(name) == "service_healthy" for name in members)
        for name in (clients if is_late else clients | members).difference(initiators):
            direct[name].add(job)
    return {name: all_dependencies(direct, name) for name in used}


def should_run(view: View, service: Service) -> bool:
    """Whether a service is neither stopped nor one that runs once, such as a seed."""
    if is_job(service.spec) or is_temporary(service.spec.labels):
        return False
    has_finished = finished_run(view, service) and not ran_before_restore(view, service)
    return not (is_stopped(view, service) or has_finished)


async def plan_clients(
    view: Memory,
    app: str,
    volumes: Sequence[RestoredVolume],
    checks: WriteChecks,
    ask: AskAgent,
) -> Clients:
    """Return what the caller's restore does with the services that mount none of `volumes`."""
    users = [service for v in volumes for service in services_using(view, v.volume)]
    restored, used = {service.spec.name for service in users}, used_services(view, app)
    runs = running_jobs(view, app)
    others = [
        service
        for service in sorted(view.services_of_app(app), key=lambda s: s.spec.name)
        if service.spec.name not in restored and should_run(view, service)
        if not is_initiator(view, service) and service not in runs
    ]
    clients = [s for s in others if not restored.isdisjoint(used[s.spec.name])]
    stopped = {service.spec.name for service in users if is_stopped(view, service)}
    reasons = await run_all(
        _why_spared(view, s, stopped.intersection(used[s.spec.name]), checks, ask)
        for s in clients
    )
    spared = [(service, why) for service, why in zip(clients, reasons, strict=True) if why]
    names = tuple(s.spec.name for s, why in zip(clients, reasons, strict=True) if not why)
    needed = {other for name in (*restored, *names) for other in used.get(name, ())}
    unknown = [s.spec.name for s in others if s not in clients and s.spec.name not in needed]
    jobs = await _plan_initiators(view, used, volumes, checks)
    stops = await planned_stops(view, app, checks, by_deployer=caller_is_limited())
    left = _finished_jobs(view, app, restored, used)
    effects = (*stops, *jobs.effects, *left, *_effects(app, names, spared, unknown))
    return Clients(names, effects, jobs.initiators)


def _finished_jobs(
    view: View, app: str, restored: set[str], used: Mapping[str, list[str]]
) -> Iterator[str]:
    """Tell of the jobs whose work the restored data may lack."""
    for job in sorted(view.services_of_app(app), key=lambda service: service.spec.name):
        owners = sorted(restored.intersection((job.spec.name, *used[job.spec.name])))
        if not owners or is_initiator(view, job) or ran_before_restore(view, job):
            continue
        runs = finished_run(view, job)
        if runs and ruling(view, job, Occasion.OTHER_DATA, runs).tells:
            change = f"the data of {first_names(owners, _NAMED)} is restored"
            yield other_data_notice(job.spec, change)


def dumped_services(view: View, volumes: Iterable[RestoredVolume]) -> set[str]:
    dumps = (volume for volume in volumes if volume.method == DUMP)
    return {service.spec.name for v in dumps for service in services_using(view, v.volume)}


async def _plan_initiators(
    view: View,
    used: Mapping[str, list[str]],
    volumes: Sequence[RestoredVolume],
    checks: WriteChecks,
) -> Clients:
    dumped, names, effects = dumped_services(view, volumes), [], []
    for name in sorted(used):
        job = view.service_named(name)
        if job is None or dumped.isdisjoint(used[name]) or not is_initiator(view, job):
            continue
        why = _why_not_initiated(view, job, used[name], dumped)
        if why := why or await _why_forbidden(view, job, checks):
            effects.append(
                f"job {name} does not run again: {why}. If the replica set has no primary"
                " afterwards, run `rs.initiate()` yourself, and restart its clients"
            )
        else:
            names.append(name)
            effects.append(f"job {name} runs again, to initiate the replica set")
    return Clients(effects=tuple(effects), initiators=tuple(names))


def _why_not_initiated(view: View, job: Service, used: Sequence[str], dumped: set[str]) -> str:
    for other in filter(None, map(view.service_named, used)):
        if is_stopped(view, other):
            return f"{other.spec.name} is stopped"
        if other.spec.name not in dumped and is_certain_member(view, other):
            return f"{other.spec.name} keeps its configuration"
    return "it may also change data" if may_write(view, job) else ""


async def _why_spared(
    view: Memory, service: Service, stopped: set[str], checks: WriteChecks, ask: AskAgent
) -> str:
    """Return why a client is not restarted, or "". `stopped` are services that it uses."""
    if stopped:
        return f"{min(stopped)} is stopped"
    if is_certain_member(view, service):
        return "it is the member of a cluster"
    if update_state(service) in PAUSED:
        return "its update is paused"
    if readiness_of(view, service).running and not has_present_task(view, service):
        return "its node takes no new tasks"
    if why := await _why_forbidden(view, service, checks):
        return why
    if risks := await restart_risks(view, (service,), ask):
        if risks[0].kind == RiskKind.MIGRATION_ENDED:
            return "a restart may interrupt a migration"
        return "a restart loses the data outside its volumes"
    return ""


async def _why_forbidden(view: View, service: Service, checks: WriteChecks) -> str:
    ending = (service, *view.sidecars_of(service.spec.name)) if caller_is_limited() else ()
    try:
        if any([await checks.privileges(other.spec) for other in ending]):
            return "only an admin may restart a privileged service"
    except Unavailable:  # a lost node is a usual reason for a restore
        return "a node cannot tell whether it is privileged"
    return ""


def _effects(
    app: str,
    names: Sequence[str],
    spared: Iterable[tuple[Service, str]],
    unknown: Sequence[str],
) -> Iterator[str]:
    if names:
        yield f"these dependent services restart afterwards: {first_names(names, _NAMED)}"
    for service, why in spared:
        command = join(("shoal", "app", "restart", f"{app}/{short_name(service.spec)}"))
        yield (
            f"service {service.spec.name} depends on a restored service, but is not restarted:"
            f" {why}. It may not work until `{command}`"
        )
    if unknown:
        yield (
            "these services keep running, so restart them if they use a restored one:"
            f" {first_names(unknown, _NAMED)}"
        )
