"""What Engine API clients have changed since an app's newest stored version. Pure.

It counts as one more version, which is stored just before the app's next change.
"""

from collections.abc import Collection

from msgspec.structs import replace

from manager.apps.records.adoption import most_similar
from manager.apps.records.history import History, Specs
from manager.apps.records.journal_outcomes import unproven_services
from manager.apps.records.versions import next_version, running_rollout
from manager.orchestration.orchestrator.spec_journal import spec_of
from manager.view import View
from shoal.model.apps.journal import SpecEntry, Writer
from shoal.model.apps.ledger import VersionFacts
from shoal.model.apps.scale import are_same_specs, is_same_spec
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState
from shoal.model.spec_differences import differing_services


def with_overrides(view: View, history: History) -> History:
    """Add the unstored version, if there is one. Its outcome is still open.

    It has the specs that the clients wrote, also those that were rolled back since.
    """
    specs, before, awaited = dict(history.live), dict(history.live), list[str]()
    for service in view.services_of_app(history.app):
        name, entries = service.spec.name, history.journals[service.spec.name]
        old = [entry for entry in entries if not _is_unstored(history, entry)]
        written = [entry for entry in entries[len(old) :] if entry.by is not Writer.UNDO]
        if written and written[-1].by is Writer.CLIENT:
            specs[name] = spec_of(view, service, entries, written[-1]) or service.spec
            awaited.append(name)
        elif history.holder(service.spec) is None:  # a deploy has taken its version's number
            awaited.append(name)
        elif len(old) == len(entries):
            continue
        previous = spec_of(view, service, entries, old[-1]) if old else None
        del before[name]
        if base := history.holder(previous) or most_similar(history, specs[name]):
            before[name] = base.services[name]
    is_known = any(
        are_same_specs(one, specs)
        for one in (before, *(v.services for v in history.versions[-1:]))
    )
    if is_known and not awaited and not (specs and _has_removals(view, history)):
        return history
    return _with_version(view, history, before, specs, awaited)


def _is_unstored(history: History, entry: SpecEntry) -> bool:
    """Whether the newest version lacks a write: a client's, or one that it has overtaken."""
    if entry.after != history.last_number or entry.app_version == entry.after:
        return False
    return entry.app_version > entry.after or history.versions[-1].source == ENGINE_API


def _was_written(version: AppVersion) -> bool:
    """Whether the services had all of its specs at one time."""
    return version.state is VersionState.DEPLOYED or version.source == ENGINE_API


def _has_removals(view: View, history: History) -> bool:
    written = [v for v in history.versions if _was_written(v)]
    if not written or running_rollout(view, history.app) is not None:
        return False
    lasting = written[-1].services.keys() & history.versions[-1].services.keys()
    return not lasting <= history.live.keys()


def _with_version(
    view: View, history: History, before: Specs, specs: Specs, awaited: Collection[str]
) -> History:
    updated_at = max(service.updated_at for service in view.services_of_app(history.app))
    version = next_version(view, history.app, history.versions, ENGINE_API, updated_at, specs)
    for last in [v for v in history.versions if _was_written(v)][-1:]:
        before = {**{n: spec for n, spec in last.services.items() if n not in specs}, **before}
    bases = {
        n: history.holder(specs[n]) or history.holder(before.get(n)) for n in sorted(specs)
    }
    releases = {name: history.release_number(specs[name]) or version.number for name in bases}
    values = {name: history.values(base).get(name, 0) for name, base in bases.items()}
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
    return history.with_version(replace(version, state=state, changes=changes), facts)
