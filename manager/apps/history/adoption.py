"""Guesses the ledger's entries for versions that have none. Pure.

Only this module and `journal_adoption` guess. The result is stored with the app's next change.

COMPAT(stored 0.3): Managers before 0.4 write versions without entries.
"""

from collections import Counter
from collections.abc import Collection

from msgspec.structs import replace

from manager.apps.history.releases import History, is_of_settings
from manager.apps.history.versions import current_specs, stored_versions
from manager.apps.services.spec_entries import container_of
from manager.orchestration.tasks.slots import has_same_tasks
from manager.orchestration.updates.journal_entries import entries_of
from manager.state.view import View
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.version_ledger import AppLedger, VersionFacts
from shoal.model.apps.versions import ENGINE_API, SHOAL_DEPLOY, AppVersion, VersionState
from shoal.model.defaults import update_rule
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import FailureAction, TaskState


def adopted_history(view: View, app: str) -> History:
    """Return the stored versions, with a ledger that describes all of them."""
    versions = stored_versions(view, app)
    empty = AppLedger(id=AppLedger.id_for(app))
    ledger = view.keyed(AppLedger, app) or empty
    known = {v.number: ledger.versions[v.number] for v in versions if ledger.knows(v)}
    if not known:  # it may be left from a removed app of this name
        ledger = replace(empty, version=ledger.version, guard=ledger.guard)
    for number, facts in known.items():
        if facts.confirmed:
            behind = tuple(name for name in facts.behind if name not in facts.confirmed)
            known[number] = replace(facts, behind=behind, confirmed=())
    history = History(
        app=app,
        versions=(),
        ledger=replace(ledger, versions=known),
        live=current_specs(view, app),
        journals={
            service.spec.name: entries_of(view, service)
            for service in view.services_of_app(app)
        },
    )
    if len(known) == len(versions):
        return replace(history, versions=tuple(versions))
    for version in versions:
        if version.number in known:
            history = history.with_version(version)
            continue
        history = _with_guesses(view, history, version)
    return history


def _with_guesses(view: View, earlier: History, version: AppVersion) -> History:
    """Add a version. Those of the Engine API were stored as deployed, whatever happened."""
    last = earlier.versions[-1] if earlier.versions else None
    before = last.services if last is not None else {}
    doubted = earlier.facts(last).unproven if last and version.source != SHOAL_DEPLOY else ()
    unproven = {n for n in doubted if is_same_spec(before[n], version.services.get(n))}
    crashed = []
    for name, spec in version.services.items() if version.source == ENGINE_API else ():
        if spec == before.get(name) or is_same_spec(earlier.working(name), spec):
            continue
        if (has_worked := _has_worked(view, spec)) is False:
            crashed.append(name)
        elif has_worked is None and _may_have_failed(earlier, spec):
            unproven.add(name)
    facts = replace(
        _guessed_facts(earlier, version),
        unproven=tuple(sorted(unproven.union(crashed))),
        awaited=tuple(crashed),
    )
    if crashed:
        version = replace(version, state=VersionState.FAILED)
    history = earlier.with_version(version, facts)
    if version.state is not VersionState.DEPLOYED:
        return history
    proven = {name: version.number for name in version.services if name not in unproven}
    return history.with_ledger(working={**history.ledger.working, **proven})


def _has_worked(view: View, spec: ServiceSpec) -> bool | None:
    """Judge a spec by the tasks that are left of it; None if they show nothing."""
    service = view.service_named(spec.name)
    tasks = view.tasks_of_service(service.id) if service is not None else ()
    states = Counter(t.status.state for t in tasks if has_same_tasks(t.service_spec, spec))
    if states[TaskState.RUNNING] or states[TaskState.COMPLETE]:
        return True
    failed = states[TaskState.FAILED] + states[TaskState.REJECTED]
    stopped = states[TaskState.SHUTDOWN]
    return stopped > failed if failed or stopped else None


def _may_have_failed(earlier: History, spec: ServiceSpec) -> bool:
    """Whether nothing would have undone a failure, while a watched deploy is a safer target."""
    return update_rule(spec).failure_action is not FailureAction.ROLLBACK and any(
        version.source == SHOAL_DEPLOY and version.state is VersionState.DEPLOYED
        for version in earlier.versions
    )


def _guessed_facts(earlier: History, version: AppVersion) -> VersionFacts:
    restored = earlier.numbered(version.restores)
    releases, sources = dict[str, int](), list[int]()
    for name, spec in sorted(version.services.items()):
        alike = same_spec = earlier.holder(spec)
        if alike is None and (is_of_settings(version) or version.source == ENGINE_API):
            alike = most_similar(earlier, spec)
        model = restored or (alike if is_of_settings(version) else same_spec)
        releases[name] = (earlier.release(model) if model else {}).get(name, version.number)
        sources.append(earlier.source_number(alike, name) if alike else version.number)
    # Restarts and changes of settings stored what a failed deploy had left as "deployed".
    is_copy = version.number not in releases.values() and version.source != SHOAL_DEPLOY
    behind: tuple[str, ...] = ()
    if is_copy and earlier.versions:
        same = [v for v in earlier.versions if earlier.release(v) == releases]
        if same:
            behind = earlier.facts(same[-1]).behind
        elif (last := earlier.last_release_change()).state is not VersionState.DEPLOYED:
            behind = tuple(
                n for n, service in earlier.release(last).items() if releases.get(n) != service
            )
    return VersionFacts(
        created_at=version.created_at,
        releases=tuple(releases.values()),
        sources=tuple(sources) if version.source == ENGINE_API else (),
        behind=behind,
    )


def most_similar(history: History, spec: ServiceSpec) -> AppVersion | None:
    """Return the version that has a spec, or else the one that it was probably made from."""

    def likeness(version: AppVersion) -> tuple[int, ...]:
        own, other = container_of(spec), container_of(version.services[spec.name])
        is_same_code = (own.image, own.command, own.args) == (
            other.image,
            other.command,
            other.args,
        )
        is_recent = version.number >= history.ledger.working.get(spec.name, 0)
        has_worked = version.state is VersionState.DEPLOYED
        return own == other, is_recent, is_same_code, has_worked, version.number

    versions = (version for version in history.versions if spec.name in version.services)
    return history.holder(spec) or max(versions, key=likeness, default=None)


def nearest_sources(recorded: Collection[int], number: int) -> list[int]:
    """Return the versions whose sources stand in for missing ones, best first."""
    # COMPAT(stored 0.2): Versions before 0.3 have no sources.
    earlier = sorted((other for other in recorded if other <= number), reverse=True)
    return earlier or sorted(recorded)[:1]


def last_changed_service(history: History, version: AppVersion) -> str:
    """Return the service whose files were probably the app's in a version."""
    # COMPAT(stored 0.3): A version from before 0.4 does not name it.
    release = history.release(version)
    return max(release, key=release.__getitem__, default="")
