"""Guesses the ledger's entries for versions that a manager before 0.4 has written. Pure.

No other module guesses. The result is stored with the app's next change; no spec is touched.
"""

from collections.abc import Collection

from msgspec.structs import replace

from manager.apps.records.history import History, is_of_settings
from manager.apps.records.versions import current_specs, stored_versions
from manager.apps.specs.spec_entries import container_of
from manager.view import View
from shoal.model.apps.ledger import AppLedger, VersionFacts
from shoal.model.apps.versions import ENGINE_API, SHOAL_DEPLOY, AppVersion, VersionState
from shoal.model.spec.service import ServiceSpec


def adopted_history(view: View, app: str) -> History:
    """Return the stored versions, with a ledger that describes all of them."""
    versions = stored_versions(view, app)
    empty = AppLedger(id=AppLedger.id_for(app))
    ledger = view.keyed(AppLedger, app) or empty
    known = {v.number: ledger.versions[v.number] for v in versions if ledger.knows(v)}
    if not known:  # it may be left from a removed app of this name
        ledger = replace(empty, version=ledger.version, guard=ledger.guard)
    live = current_specs(view, app)
    history = History(app=app, versions=(), ledger=replace(ledger, versions=known), live=live)
    if len(known) == len(versions):
        return replace(history, versions=tuple(versions))
    for version in versions:
        if version.number in known:
            history = history.with_version(version)
            continue
        history = history.with_version(version, _guessed_facts(history, version))
        if version.state is VersionState.DEPLOYED:
            history = history.with_ledger(
                working=dict.fromkeys(version.services, version.number)
            )
    return history


def _guessed_facts(earlier: History, version: AppVersion) -> VersionFacts:
    restored = earlier.numbered(version.restores)
    releases, sources = dict[str, int](), list[int]()
    for name, spec in sorted(version.services.items()):
        alike = most_similar(earlier, spec)
        model = restored or (alike if is_of_settings(version) else earlier.holder(spec))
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
                n for n, one in earlier.release(last).items() if releases.get(n) != one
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
    """Return the versions whose sources stand in for those of one before 0.3, best first."""
    earlier = sorted((other for other in recorded if other <= number), reverse=True)
    return earlier or sorted(recorded)[:1]
