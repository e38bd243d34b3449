"""What Engine API clients have changed since an app's newest stored version. Pure.

It counts as a version, which is stored just before the app's next change.
"""

from collections.abc import Collection

from msgspec.structs import replace

from manager.apps.history.adoption import most_similar
from manager.apps.history.journal_outcomes import unproven_services
from manager.apps.history.releases import History, Specs
from manager.apps.history.versions import next_version, running_rollout
from manager.orchestration.updates.journal_entries import spec_of
from manager.state.view import View
from shoal.model.apps.records import VersionNote
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.spec_differences import differing_services
from shoal.model.apps.spec_journal import Writer
from shoal.model.apps.version_ledger import VersionFacts
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.spec.service import ServiceSpec


def with_overrides(view: View, history: History) -> History:
    """Add the clients' unstored version, if there is one. Its outcome is still open.

    It has the specs that the services had after their writes, whatever became of them.
    """
    number = history.last_number + 1
    specs, before, awaited = dict[str, ServiceSpec](), dict[str, ServiceSpec](), list[str]()
    for service in view.services_of_app(history.app):
        name, journal = service.spec.name, history.journals[service.spec.name]
        entries = [entry for entry in journal if entry.after != number]
        old = [entry for entry in entries if entry.app_version != number]
        written = [e for e in entries if e.app_version == number and e.by is Writer.CLIENT]
        if not (written or old):  # a rollout has created it since
            continue
        spec = specs[name] = (
            spec_of(view, service, journal, (written or old)[-1]) or service.spec
        )
        if not written and history.holder(spec):  # else a deploy took its version's number
            before[name] = spec
            continue
        awaited.append(name)
        previous = spec_of(view, service, journal, old[-1]) if written and old else None
        if base := history.holder(previous) or most_similar(history, spec):
            before[name] = base.services[name]
    if not awaited:
        if not (specs and (removed := _removed(view, history))):
            return history
        before |= removed
    return history.with_version(*_version(view, history, before, specs, awaited))


def with_overtaken(view: View, history: History) -> History:
    """Add a version for what an earlier deploy has changed since the clients' last one."""
    if not history.versions or (last := history.versions[-1]).source != ENGINE_API:
        return history
    newest = {name: entries[-1] for name, entries in history.journals.items()}
    later = {
        name: entry.app_version
        for name, entry in newest.items()
        if entry.app_version < entry.after == last.number
        if not is_same_spec(last.services.get(name), history.live[name])
    }
    if not later:
        return history
    before = {name: spec for name, spec in history.live.items() if name not in later}
    before |= {name: spec for name, spec in last.services.items() if name in later}
    version, facts = _version(view, history, before, history.live, ())
    behind, running = set(facts.behind), history.release_of(history.live)
    for deploy in filter(None, map(history.numbered, set(later.values()))):
        new = {name for name, one in history.release(deploy).items() if one == deploy.number}
        if reached := {name for name in new if running.get(name) == deploy.number}:
            lacking = {n for n in new & newest.keys() if newest[n].by is not Writer.CLIENT}
            behind = (behind | lacking) - reached
    version = replace(version, state=VersionState.UNFINISHED)
    return history.with_version(version, replace(facts, behind=tuple(sorted(behind))))


def _was_written(version: AppVersion) -> bool:
    """Whether the services had all of its specs at one time."""
    return version.state is VersionState.DEPLOYED or version.source == ENGINE_API


def _removed(view: View, history: History) -> Specs:
    """Return the last version's services that are gone.

    A failed deploy may never have created its new ones. They count only if nothing else
    explains a client's note.
    """
    if not history.versions or running_rollout(view, history.app) is not None:
        return {}
    last, written = history.versions[-1], list(filter(_was_written, history.versions))
    note = view.keyed(VersionNote, f"{history.app}/{last.number + 1}")
    existed = written[-1].services if written else {}
    gone = {name: spec for name, spec in last.services.items() if name not in history.live}
    removed = {name: existed[name] for name in gone if name in existed}
    return removed or (gone if note is not None and note.source == ENGINE_API else {})


def _base(history: History, spec: ServiceSpec, before: ServiceSpec | None) -> AppVersion | None:
    """Return the version with a spec's files and values. A stack file gets no failed ones."""
    earlier = history.working(spec.name) if _is_from_file(history, spec.name) else before
    return history.holder(spec) or history.holder(earlier)


def _is_from_file(history: History, name: str) -> bool:
    written = [entry for entry in history.journals[name] if entry.by is Writer.CLIENT]
    return bool(written) and written[-1].is_from_file


def _version(
    view: View, history: History, before: Specs, specs: Specs, awaited: Collection[str]
) -> tuple[AppVersion, VersionFacts]:
    updated_at = max(service.updated_at for service in view.services_of_app(history.app))
    version = next_version(view, history.app, history.versions, ENGINE_API, updated_at, specs)
    for last in [v for v in history.versions if _was_written(v)][-1:]:
        before = {**{n: spec for n, spec in last.services.items() if n not in specs}, **before}
    bases = {name: _base(history, specs[name], before.get(name)) for name in sorted(specs)}
    releases = {name: history.release_number(specs[name]) or version.number for name in bases}
    values = {name: history.values(base).get(name, 0) for name, base in bases.items()}
    values |= {name: 0 for name in awaited if _is_from_file(history, name)}  # it has none
    caught_up = {  # a stack file may have a service just as it runs
        name
        for name in awaited
        if releases[name] != history.release_number(before.get(name))
        or is_same_spec(before.get(name), specs[name])
    }
    facts = VersionFacts(
        created_at=version.created_at,
        releases=tuple(releases.values()),
        sources=tuple(history.source_number(v, n) if v else 0 for n, v in bases.items()),
        behind=tuple(sorted(set(history.lag(before).behind) & (specs.keys() - caught_up))),
        values=tuple(values.values()),
        stale=history.stale(values),
        unproven=tuple(sorted({*awaited, *unproven_services(history, specs)})),
        awaited=tuple(sorted(awaited)),
    )
    state = VersionState.UNFINISHED if awaited else VersionState.DEPLOYED
    changes = tuple(differing_services(before, specs))
    return replace(version, state=state, changes=changes), facts
