"""Brings an app's history up to date with what its tasks show. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.records.history import History, Specs, is_of_settings
from manager.apps.records.versions import running_rollout
from manager.apps.specs.health import Health, health_of, last_crashed_spec, was_rolled_back
from manager.apps.specs.service_specs import has_same_tasks
from manager.orchestration.orchestrator.readiness import (
    IN_PROGRESS,
    PAUSED,
    readiness_of,
    update_state,
)
from manager.view import View, is_stopped
from shoal.model.apps.ledger import VersionFacts
from shoal.model.apps.scale import are_same_specs, is_same_spec
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.defaults import is_job, job_schedule
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, Phase, RolloutCheck
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState


def observed(view: View, history: History, now: datetime | None) -> History:
    """Note the specs that work, and the outcomes of versions that no rollout watches."""
    for version in history.versions:
        if silent := _silent_services(view, version):
            history = with_unanswered(history, version, silent)
    services = {service.spec.name: service for service in view.services_of_app(history.app)}
    for service in filter(was_rolled_back, services.values()):
        history = _with_late_failure(view, history, service)
    health = {
        name: Health.PROVEN
        if is_same_spec(history.working(name), service.spec)
        else _health(view, history, service, now)
        for name, service in services.items()
    }
    rollout = running_rollout(view, history.app)
    lasting = services.keys() - _unpromoted(history, rollout)
    history = with_working(history, (n for n in sorted(lasting) if health[n] is Health.PROVEN))
    history = _with_returned_nodes(view, _with_first_runs(view, history, services))
    for version in history.versions:
        facts, state = history.facts(version), version.state
        if not facts.unproven and state is not VersionState.UNFINISHED:
            continue
        own = {
            name: health[name]
            for name, spec in version.services.items()
            if is_same_spec(spec, history.live.get(name))
        }
        left = _without_proven(view, history, version, own)
        if rollout is None or rollout.app_version != version.number:
            if facts.awaited:
                state = _of_override(version, left.awaited, own, services)
            elif state is VersionState.UNFINISHED:
                state = inferred_state(view, history, version)
        history = history.with_version(replace(version, state=state), left)
    return history


def _with_late_failure(view: View, history: History, service: Service) -> History:
    """Fail a version that the updater has rolled back after its deploy had ended early."""
    canary = view.keyed(Canary, service.id)
    if canary is None or canary.phase is not CanaryPhase.PROMOTED:
        return history
    version = history.numbered(canary.app_version)
    is_undone = service.spec_version == canary.spec_version + 2  # the update and its rollback
    if not is_undone or version is None or version.state is not VersionState.DEPLOYED:
        return history
    failed = replace(version, state=VersionState.FAILED)
    return with_unanswered(history.with_version(failed), failed, [service.spec.name])


def _unpromoted(history: History, rollout: AppRollout | None) -> set[str]:
    """Return the services that a hold has updated. An abort needs their old working specs."""
    if rollout is None or (version := history.numbered(rollout.app_version)) is None:
        return set()
    written, steps = (Phase.WATCHING, Phase.SUCCEEDED), rollout.services
    if not any(step.holds and step.now.phase not in written for step in steps.values()):
        return set()
    updated = (name for name, step in steps.items() if step.action == "update")
    return {n for n in updated if is_same_spec(version.services.get(n), history.live.get(n))}


def _with_first_runs(view: View, history: History, services: Mapping[str, Service]) -> History:
    """Judge the specs that got no verdict, as when their services were stopped."""
    untried = [
        (v.number, name) for v in history.versions for name in _untried(view, history, v)
    ]
    for number, name in untried:
        version, service = history.numbered(number), services.get(name)
        if version is None or service is None:
            continue
        facts, spec = history.facts(version), version.services[name]
        facts = replace(facts, untried=tuple(other for other in facts.untried if other != name))
        if is_same_spec(history.working(name), spec) or _has_run(view, service, spec):
            history = history.with_version(version, facts)
        elif (began := _failed_update(view, service, spec)) and began >= version.created_at:
            history = history.with_version(
                replace(version, state=VersionState.FAILED),
                replace(facts, refuted=(*facts.refuted, name)),
            ).with_ledger(rolled_back_at=max(began, history.ledger.rolled_back_at))
    return history


def _with_returned_nodes(view: View, history: History) -> History:
    """Count a version that only lacked nodes as deployed, once all of its services run."""
    for version in history.versions:
        facts = history.facts(version)
        is_waiting = facts.awaits_nodes and version.state is VersionState.FAILED
        if is_waiting and inferred_state(view, history, version) is VersionState.DEPLOYED:
            history = history.with_version(
                replace(version, state=VersionState.DEPLOYED),
                replace(facts, awaits_nodes=False),
            )
    return history


def _untried(view: View, history: History, version: AppVersion) -> Iterable[str]:
    facts, rollout = history.facts(version), running_rollout(view, history.app)
    is_open = version.state in (VersionState.UNFINISHED, VersionState.SUPERSEDED)
    is_watched = rollout is not None and rollout.app_version == version.number
    return version.services if is_open and not (is_watched or facts.awaited) else facts.untried


def _has_run(view: View, service: Service, spec: ServiceSpec) -> bool:
    """Whether a cron job has completed a run with this spec."""
    return bool(job_schedule(spec)) and any(
        task.status.state is TaskState.COMPLETE and has_same_tasks(task.service_spec, spec)
        for task in view.tasks_of_service(service.id)
    )


def _failed_update(view: View, service: Service, spec: ServiceSpec) -> datetime | None:
    """Return when the service's last update or job began, if it has failed with this spec."""
    if is_job(spec) and not job_schedule(spec) and is_same_spec(service.spec, spec):
        return max((t.created_at for t in readiness_of(view, service).given_up), default=None)
    status = service.update_status
    if status is None or not (status.state in PAUSED or was_rolled_back(service)):
        return None
    crashed = last_crashed_spec(view, service)
    return status.started_at if crashed and has_same_tasks(crashed, spec) else None


def with_working(history: History, names: Iterable[str]) -> History:
    """Note that the present specs of these services work."""
    live, ledger = history.live, history.ledger
    working = {name: number for name, number in ledger.working.items() if name in live}
    for name in names:
        is_new = not is_same_spec(history.working(name), live[name])
        if is_new and (version := history.holder(live[name])) is not None:
            working[name] = version.number
    unanswered = {
        name: number
        for name, number in ledger.unanswered.items()
        if name in live and working.get(name) == ledger.working.get(name)
    }
    return history.with_ledger(working=working, unanswered=unanswered)


def with_unanswered(history: History, version: AppVersion, names: Collection[str]) -> History:
    """Note that these services run but do not respond, unless their specs have before."""
    working, unanswered = dict(history.ledger.working), dict(history.ledger.unanswered)
    good = [
        other
        for other in history.versions
        if other.number < version.number and other.state is VersionState.DEPLOYED
    ]
    for name in version.services.keys() & set(names):
        spec, before = version.services[name], history.numbered(working.get(name, 0))
        if is_same_spec(history.working(name), spec):
            before = good[-1] if good else None
        if before is None or (old := before.services.get(name)) is None:
            continue
        if is_same_spec(old, spec) or (is_of_settings(version) and has_same_tasks(old, spec)):
            continue
        working[name] = before.number
        unanswered[name] = version.number
    return history.with_ledger(working=working, unanswered=unanswered)


def _silent_services(view: View, version: AppVersion) -> tuple[str, ...]:
    """Return those that have not responded so far, in a check that is under way or was cut."""
    check = view.keyed(RolloutCheck, version.app)
    if check is None or check.is_done or version.state is not VersionState.UNFINISHED:
        return ()
    return check.silent if check.app_version == version.number else ()


def unproven_services(history: History, specs: Specs) -> Iterator[str]:
    """Yield the services whose specs have neither worked nor been deployed successfully.

    A spec that a client has brought back is on trial again.
    """
    for name, spec in specs.items():
        if not (is_same_spec(history.working(name), spec) or _was_deployed(history, spec)):
            yield name


def _was_deployed(history: History, spec: ServiceSpec) -> bool:
    for version in reversed(history.versions):
        if is_same_spec(version.services.get(spec.name), spec):
            if spec.name in (facts := history.facts(version)).awaited:
                return False
            if version.state is VersionState.DEPLOYED and spec.name not in facts.unproven:
                return True
    return False


def _health(view: View, history: History, service: Service, now: datetime | None) -> Health:
    spec, working = service.spec, history.working(service.spec.name)
    silent = history.numbered(history.ledger.unanswered.get(spec.name, 0))
    if silent is not None and is_same_spec(silent.services.get(spec.name), spec):
        return Health.FAILED
    health = health_of(view, service, now)
    if health is Health.IDLE and working is not None and has_same_tasks(working, spec):
        return Health.PROVEN
    if health is Health.READY and now is not None and working is not None:
        return Health.COMING  # it may still crash within the monitor period
    return health


def _without_proven(
    view: View, history: History, version: AppVersion, health: Mapping[str, Health]
) -> VersionFacts:
    facts, release = history.facts(version), history.release(version)

    def is_proven(name: str) -> bool:
        if health.get(name) is Health.IDLE and (service := view.service_named(name)):
            if name in facts.awaited:
                return not is_stopped(view, service)
        elif health.get(name) in (Health.PROVEN, Health.READY) and name in facts.awaited:
            return True
        if name in facts.awaited:
            return is_same_spec(version.services[name], history.working(name))
        return release[name] == history.release_number(history.working(name))

    left = tuple(name for name in facts.unproven if not is_proven(name))
    return replace(facts, unproven=left, awaited=tuple(n for n in facts.awaited if n in left))


def _of_override(
    version: AppVersion,
    awaited: Sequence[str],
    health: Mapping[str, Health],
    services: Mapping[str, Service],
) -> VersionState:
    if not awaited:
        return VersionState.DEPLOYED
    if version.state is not VersionState.UNFINISHED:
        return version.state
    replaced = [name for name in awaited if name not in health]
    if any(health.get(name) is Health.FAILED for name in awaited) or any(
        name in services and was_rolled_back(services[name]) for name in replaced
    ):
        return VersionState.FAILED
    return VersionState.SUPERSEDED if replaced else version.state


def inferred_state(view: View, history: History, version: AppVersion) -> VersionState:
    """Return the outcome that the services show for a version whose rollout gave none."""
    services = view.services_of_app(version.app)
    if any(_has_failed(view, service, version) for service in services):
        return VersionState.FAILED
    if _silent_services(view, version):
        return VersionState.UNFINISHED
    unproven = set(unproven_services(history, history.live))
    runs = are_same_specs(version.services, history.live) and all(
        job_schedule(service.spec)
        or (
            readiness_of(view, service).is_ready
            and update_state(service) not in (*IN_PROGRESS, *PAUSED)
            and not (service.spec.name in unproven and _is_doubtful(view, service))
        )
        for service in services
    )
    return VersionState.DEPLOYED if runs else VersionState.UNFINISHED


def _is_doubtful(view: View, service: Service) -> bool:
    is_monitored = service.update is not None and bool(service.update.slots)
    return (
        is_monitored or is_stopped(view, service) or bool(readiness_of(view, service).crashed)
    )


def _has_failed(view: View, service: Service, version: AppVersion) -> bool:
    """Whether the service failed during this version's deploy, not before it."""
    if not is_same_spec(service.spec, version.services.get(service.spec.name)):
        status = service.update_status
        began = status.started_at if status is not None and was_rolled_back(service) else None
        return began is not None and began >= version.updated_at
    has_stopped = update_state(service) in PAUSED or bool(readiness_of(view, service).given_up)
    return has_stopped and service.updated_at > version.updated_at
