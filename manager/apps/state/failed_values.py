"""Finds the stored values with which services have failed. May read Compose files."""

from collections.abc import Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.records.history import History
from manager.apps.records.history_store import history_changes, read_history
from manager.apps.records.settings import SECRET, read_settings
from manager.apps.records.source_history import SourceHistory
from manager.apps.records.value_marks import mark_of, values_in
from manager.apps.specs.health import found_no_node, last_crashed_spec, was_rolled_back
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import VersionState, app_of
from shoal.model.canary.records import Canary
from shoal.model.changes import Change
from shoal.model.rollouts import AppRollout, Phase, StoredStep
from shoal.model.spec.service import ServiceSpec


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
        if _has_failed(view, rollout, step, version.services[name])
        if not (
            found_no_node(view, step.now)
            and _needs_same_node(version.services[name], history.working(name))
        )
    ]
    if failed and not rollout.is_running:
        history = history.with_ledger(judged=rollout.uid)
    return with_failed_values(view, sealer, history, failed)


def _has_failed(view: View, rollout: AppRollout, step: StoredStep, spec: ServiceSpec) -> bool:
    if (failure := step.now.failure) is None and not step.now.rolls_back_for:
        # The stored step lags behind the updater and the canary.
        canary = view.keyed(Canary, step.service_id or "")
        return rollout.is_running and (
            (step.now.phase is Phase.WATCHING and _has_crashed(view, spec))
            or (canary is not None and canary.rollout == rollout.uid and canary.has_failed)
        )
    service = view.service_named(spec.name)
    is_live = service is not None and is_same_spec(service.spec, spec)
    was_tried = step.action != "keep" and (failure is None or failure.rolled_back)
    # Otherwise a client's change may have ended the step, which says nothing about its values.
    return was_tried or is_live or _has_crashed(view, spec)


def _needs_same_node(spec: ServiceSpec, working: ServiceSpec | None) -> bool:
    """Whether the specs differ only in their containers, which do not choose the node."""
    if working is None:
        return False
    template = replace(spec.task_template, container_spec=working.task_template.container_spec)
    return is_same_spec(replace(spec, task_template=template), working)


def _has_crashed(view: View, spec: ServiceSpec) -> bool:
    """Whether the updater has rolled this spec back, which its rollout may not know yet."""
    service = view.service_named(spec.name)
    if service is None or not was_rolled_back(service):
        return False
    return is_same_spec(last_crashed_spec(view, service), spec)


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


def first_run_failures(
    view: View, sealer: Sealer, spec: ServiceSpec, now: datetime
) -> Sequence[Change]:
    """Return the changes for a spec that was stored while it was stopped, and fails now."""
    history = read_history(view, app_of(spec.labels), now)
    since = history.ledger.working.get(spec.name, history.last_number)
    untried = [
        version
        for version in history.versions
        if version.number > since and version.state is VersionState.DEPLOYED
        if is_same_spec(version.services.get(spec.name), spec)
    ]
    if not untried or is_same_spec(history.working(spec.name), spec):
        return ()
    for version in untried:
        history = history.with_version(
            replace(version, state=VersionState.FAILED, updated_at=now)
        )
    return history_changes(view, with_failed_values(view, sealer, history, [spec]))
