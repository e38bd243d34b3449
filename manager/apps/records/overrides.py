"""What Engine API clients have changed since an app's newest stored version. Pure.

It counts as one more version, which is stored just before the app's next change.
"""

from collections.abc import Container, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.records.adoption import most_similar
from manager.apps.records.history import History
from manager.apps.records.observation import unproven_services
from manager.apps.records.versions import next_version, running_rollout
from manager.apps.specs.health import last_crashed_spec, was_rolled_back
from manager.view import View
from shoal.model.apps.ledger import FAILED, Attempt, VersionFacts
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout
from shoal.model.spec_differences import differing_services


def with_overrides(view: View, history: History) -> History:
    """Add the unstored version, if there is one. Its outcome is still open."""
    services = view.services_of_app(history.app)
    rolled_back = {s.spec.name: at for s in services if (at := _failed_at(view, history, s))}
    if rolled_back:
        history = history.with_ledger(rolled_back_at=max(rolled_back.values()))
    changed = [service for service in services if _is_changed(history, service)]
    confirmed = history.facts(history.versions[-1]).confirmed if history.versions else ()
    if changed or (services and _has_removals(view, history)):
        history = _with_version(view, history, changed, sorted(rolled_back))
    if confirmed:
        history = _without_behind(history, set(confirmed) - rolled_back.keys())
    return history.with_attempt(FAILED) if rolled_back else history


def with_confirmed(history: History, name: str) -> History:
    """Note that a stack file has a service as it runs, so that it is behind no longer."""
    for last in history.versions[-1:]:
        facts = history.facts(last)
        if name in facts.behind or last.state is VersionState.FAILED:
            confirmed = tuple(sorted({*facts.confirmed, name}))
            return history.with_version(last, replace(facts, confirmed=confirmed))
    return history


def _without_behind(history: History, names: Container[str]) -> History:
    last = history.versions[-1]
    behind = tuple(name for name in history.facts(last).behind if name not in names)
    history = history.with_version(
        last, replace(history.facts(last), behind=behind, confirmed=())
    )
    return history if behind else history.with_ledger(attempt=None)


def _was_written(version: AppVersion) -> bool:
    """Whether the services had all of its specs at one time."""
    return version.state is VersionState.DEPLOYED or version.source == ENGINE_API


def _is_changed(history: History, service: Service) -> bool:
    if not history.versions:
        return True
    last = history.versions[-1]
    if is_same_spec(last.services.get(service.spec.name), service.spec):
        return False
    may_be_older = (
        not _was_written(last) or last.state is VersionState.FAILED or was_rolled_back(service)
    )
    if history.ledger.attempt == Attempt(last.number, FAILED):
        # The automatic rollback of that attempt has skipped a spec that never ran.
        name = service.spec.name
        untried = (v for v in history.versions if name in history.facts(v).untried)
        may_be_older |= any(
            is_same_spec(v.services[name], last.services.get(name)) for v in untried
        )
    return not may_be_older or history.holder(service.spec) is None


def _has_removals(view: View, history: History) -> bool:
    written = [v for v in history.versions if _was_written(v)]
    if not written or running_rollout(view, history.app) is not None:
        return False
    lasting = written[-1].services.keys() & history.versions[-1].services.keys()
    return not lasting <= history.live.keys()


def _failed_at(view: View, history: History, service: Service) -> datetime | None:
    """Return when a client began an update that was rolled back before a version had it."""
    status = service.update_status
    if not (was_rolled_back(service) and history.versions and status):
        return None
    began, rollout = status.started_at, view.keyed(AppRollout, history.app)
    if began <= history.ledger.rolled_back_at:
        return None
    crashed = last_crashed_spec(view, service)
    if rollout and began >= rollout.created_at and crashed and not history.holder(crashed):
        return began  # no rollout has written that spec
    if began < history.versions[-1].updated_at:
        return None
    if rollout is not None and service.spec.name in rollout.services:
        return None if rollout.is_running or began < rollout.updated_at else began
    return began


def _with_version(
    view: View, history: History, changed: Sequence[Service], rolled_back: Sequence[str]
) -> History:
    live, names = history.live, sorted(service.spec.name for service in changed)
    updated_at = max(service.updated_at for service in view.services_of_app(history.app))
    version = next_version(view, history.app, history.versions, ENGINE_API, updated_at)
    # A version is stored before a service's second write, so one of them has the previous spec.
    before = {name: spec for name, spec in live.items() if name not in names}
    for service in changed:
        name = service.spec.name
        if base := history.holder(service.previous_spec) or most_similar(history, service.spec):
            before[name] = base.services[name]
    for last in [v for v in history.versions if _was_written(v)][-1:]:
        before |= {name: spec for name, spec in last.services.items() if name not in live}
    bases = {n: history.holder(live[n]) or history.holder(before.get(n)) for n in sorted(live)}
    releases = {name: history.release_number(live[name]) or version.number for name in bases}
    values = {name: history.values(base).get(name, 0) for name, base in bases.items()}
    lag = history.lag(before)
    released = {n for n in names if releases[n] != history.release_number(before.get(n))}
    facts = VersionFacts(
        created_at=version.created_at,
        releases=tuple(releases.values()),
        sources=tuple(history.source_number(v, n) if v else 0 for n, v in bases.items()),
        behind=tuple(
            sorted({*lag.behind, *(rolled_back if released else ())} & (live.keys() - released))
        ),
        values=tuple(values.values()),
        stale=history.stale(values),
        unproven=tuple(sorted({*names, *unproven_services(history, live)})),
        awaited=tuple(names),
    )
    state = VersionState.UNFINISHED if names else VersionState.DEPLOYED
    changes = tuple(differing_services(before, live))
    return history.with_version(replace(version, state=state, changes=changes), facts)
