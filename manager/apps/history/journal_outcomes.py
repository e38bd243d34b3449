"""Enters the outcomes in the services' journals into an app's history. Pure.

Doing so again changes nothing, so it does not matter when the history was last stored.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.history.releases import History, Specs, is_of_settings
from manager.apps.history.versions import running_rollout
from manager.orchestration.updates.journal_entries import last_outcome, working_spec
from manager.state.view import View
from shoal.model.apps.scale import are_same_specs, is_same_spec, spec_digest
from shoal.model.apps.spec_journal import Outcome, Writer
from shoal.model.apps.version_ledger import VersionFacts
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.defaults import is_periodic, job_schedule
from shoal.model.spec.service import ServiceSpec

_GOOD = (Outcome.WORKED, Outcome.READY, Outcome.IDLE)


def with_outcomes(view: View, history: History) -> History:
    """Note the specs that work, and the states of the versions that no rollout watches."""
    history = _with_working(view, history)
    rollout = running_rollout(view, history.app)
    for version in history.versions:
        facts = _without_proven(history, version)
        if rollout is not None and rollout.app_version == version.number:
            history = history.with_version(version, facts)
        else:
            history = history.with_version(*_settled(history, version, facts))
    return history


def outcome_in(history: History, version: AppVersion, name: str) -> Outcome | None:
    """Return the outcome of the spec that a version wrote for a service, if it wrote one."""
    entries = history.journals.get(name, ())
    if name in history.facts(version).untried:  # a later version may have tried it
        return last_outcome(entries, version.services[name])
    own = [
        index
        for index, entry in enumerate(entries)
        if entry.app_version == version.number and entry.by is not Writer.UNDO
    ]
    outcome = None
    for entry in entries[own[-1] :] if own else ():
        if entry.digest != entries[own[-1]].digest or outcome is Outcome.WORKED:
            break
        outcome = entry.outcome
    return outcome


def settled_state(history: History, version: AppVersion) -> VersionState:
    """Return the state of a version whose rollout gave it none."""
    if _failed_services(history, version):
        return VersionState.FAILED
    works = all(
        _is_good(version, name, entries[-1].outcome)
        for name, entries in history.journals.items()
    )
    if works and are_same_specs(version.services, history.live):
        return VersionState.DEPLOYED
    return VersionState.UNFINISHED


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


def _with_working(view: View, history: History) -> History:
    """Keep the ledger's copies, which outlast the entries."""
    working, unanswered = dict[str, int](), dict[str, int]()
    for service in view.services_of_app(history.app):
        name, entries = service.spec.name, history.journals[service.spec.name]
        spec, noted = working_spec(view, service, entries), history.working(name)
        is_open = entries[-1].outcome not in (Outcome.FAILED, Outcome.SILENT)
        is_noted = is_same_spec(noted, spec) or (is_open and is_same_spec(noted, service.spec))
        version = None if is_noted else history.holder(spec)
        if number := version.number if version else history.ledger.working.get(name, 0):
            working[name] = number
        if entries[-1].outcome is Outcome.SILENT and (silent := history.holder(service.spec)):
            unanswered[name] = silent.number
    return history.with_ledger(working=working, unanswered=unanswered)


def _is_good(version: AppVersion, name: str, outcome: Outcome | None) -> bool:
    """A scheduled run can fail for outside reasons, so it judges new values, but no release."""
    spec = version.services.get(name)
    is_excused = spec is not None and is_periodic(spec) and not is_of_settings(version)
    return outcome in _GOOD or (is_excused and outcome is Outcome.FAILED)


def _failed_services(history: History, version: AppVersion) -> tuple[str, ...]:
    return tuple(
        name
        for name, spec in version.services.items()
        if outcome_in(history, version, name) is Outcome.FAILED
        if not _is_good(version, name, Outcome.FAILED)
        if not is_same_spec(history.working(name), spec)
    )


def _has_worked_since(history: History, version: AppVersion, name: str) -> bool:
    """Whether a spec that a version has taken over went on to work, even if it is gone now."""
    entries = history.journals.get(name, ())
    earlier = [entry for entry in entries if entry.app_version < version.number > entry.after]
    worked = [entry.digest for entry in earlier[-1:] if entry.outcome is Outcome.WORKED]
    return bool(worked) and worked == [spec_digest(version.services[name])]


def _without_proven(history: History, version: AppVersion) -> VersionFacts:
    facts, release = history.facts(version), history.release(version)

    def has_worked(name: str) -> bool:
        return is_same_spec(history.working(name), version.services[name])

    def is_proven(name: str) -> bool:
        if name in facts.awaited:
            return has_worked(name) or _is_good(
                version, name, outcome_in(history, version, name)
            )
        is_working = release[name] == history.release_number(history.working(name))
        return is_working or _has_worked_since(history, version, name)

    unproven = tuple(name for name in facts.unproven if not is_proven(name))
    return replace(
        facts,
        unproven=unproven,
        awaited=tuple(name for name in facts.awaited if name in unproven),
        untried=tuple(name for name in facts.untried if not has_worked(name)),
    )


def _settled(
    history: History, version: AppVersion, facts: VersionFacts
) -> tuple[AppVersion, VersionFacts]:
    state = version.state
    if state is not VersionState.FAILED and (failed := _failed_services(history, version)):
        if state is VersionState.DEPLOYED:  # it becomes that again if they work after all
            facts = replace(
                facts,
                unproven=tuple(sorted({*facts.unproven, *failed})),
                awaited=failed,
                is_restored=all(job_schedule(version.services[name]) for name in failed),
            )
        state, facts = VersionState.FAILED, replace(facts, refuted=failed)
    elif history.facts(version).awaited and not facts.awaited:
        state = VersionState.DEPLOYED
    elif facts.awaited and state is VersionState.UNFINISHED:
        live = (is_same_spec(history.live.get(n), version.services[n]) for n in facts.awaited)
        state = state if all(live) else VersionState.SUPERSEDED
    elif state is VersionState.UNFINISHED:
        state = settled_state(history, version)
    elif facts.awaits_nodes and settled_state(history, version) is VersionState.DEPLOYED:
        state, facts = VersionState.DEPLOYED, replace(facts, awaits_nodes=False)
    return replace(version, state=state), facts
