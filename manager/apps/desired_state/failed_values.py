"""Finds the stored values with which services have failed. May read Compose files."""

from collections.abc import Sequence

from msgspec.structs import replace

from manager.apps.history.failed_settings import mark_of, values_in
from manager.apps.history.history_store import read_history
from manager.apps.history.outcomes import found_no_node
from manager.apps.history.releases import History
from manager.apps.history.settings import SECRET, read_settings
from manager.apps.history.source_history import SourceHistory
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.spec_journal import Outcome
from shoal.model.canary.records import Canary
from shoal.model.rollouts import AppRollout, StoredStep
from shoal.model.spec.service import ServiceSpec


def judged_history(view: View, sealer: Sealer, app: str) -> History:
    """Return the history with the values that have just failed."""
    return with_rollout_judged(
        view, sealer, read_history(view, app), view.keyed(AppRollout, app)
    )


def _with_starts_judged(view: View, sealer: Sealer, history: History) -> History:
    """Mark the values with which services have failed outside a rollout."""
    for version in history.versions:
        if (facts := history.facts(version)).refuted:
            specs = [version.services[name] for name in facts.refuted]
            history = history.with_version(version, replace(facts, refuted=()))
            history = with_failed_values(view, sealer, history, specs)
    return history


def with_rollout_judged(
    view: View, sealer: Sealer, history: History, rollout: AppRollout | None
) -> History:
    """Mark the values with which services have failed in the app's rollout, or in a start."""
    history = _with_starts_judged(view, sealer, history)
    if rollout is None or rollout.uid == history.ledger.judged:
        return history
    version = history.numbered(rollout.app_version) if rollout.is_last_version else None
    failed = [
        version.services[name]
        for name, step in rollout.services.items()
        if version is not None and name in version.services
        if any(
            entry.rollout == rollout.uid and entry.outcome is Outcome.FAILED
            for entry in history.journals.get(name, ())
        )
        or _has_failed(view, rollout, step, version.services[name])
        if not (
            found_no_node(view, step.now)
            and _needs_same_node(version.services[name], history.working(name))
        )
    ]
    if failed and not rollout.is_running:
        history = history.with_ledger(judged=rollout.uid)
    return with_failed_values(view, sealer, history, failed)


def _has_failed(view: View, rollout: AppRollout, step: StoredStep, spec: ServiceSpec) -> bool:
    """Whether a step has failed in a way that the journal does not show."""
    if (failure := step.now.failure) is None:
        canary = view.keyed(Canary, step.service_id or "")
        is_own = canary is not None and canary.rollout == rollout.uid
        return rollout.is_running and canary is not None and is_own and canary.has_failed
    service = view.service_named(spec.name)
    is_live = service is not None and is_same_spec(service.spec, spec)
    # Otherwise a client's change may have ended the step, which says nothing about its values.
    return is_live or (step.action != "keep" and failure.rolled_back)


def _needs_same_node(spec: ServiceSpec, working: ServiceSpec | None) -> bool:
    """Whether the specs differ only in their containers, which do not choose the node."""
    if working is None:
        return False
    template = replace(spec.task_template, container_spec=working.task_template.container_spec)
    return is_same_spec(replace(spec, task_template=template), working)


def with_failed_values(
    view: View, sealer: Sealer, history: History, specs: Sequence[ServiceSpec]
) -> History:
    """Mark the stored values that alone separate these failed specs from the working ones."""
    if not specs:
        return history
    from manager.apps.files.uses import UseFinder  # an idle manager needs no Compose reader

    entries = read_settings(view, sealer, history.app).entries
    sources, marks = SourceHistory(view, sealer, history), set(history.ledger.failed_values)
    finder = UseFinder()
    for spec in specs:
        working = history.working(spec.name)
        if working is None or history.release_number(working) != history.release_number(spec):
            continue
        bad, good = sources.of(spec), sources.of(working)
        # A source has the values of all of its project's services.
        used = {*finder.of(bad, spec).names, *finder.of(good, working).names}
        used |= {*bad.applied.named_values, *good.applied.named_values}
        for key, entry in entries.items():
            pairs = zip(values_in(key, spec, bad), values_in(key, working, good), strict=True)
            if any(new != old and new in (entry.current, None) for new, old in pairs) and (
                key.kind == SECRET or key.name in used
            ):
                marks.add(mark_of(key, entry.current))
    return history.with_ledger(failed_values=tuple(sorted(marks)))
