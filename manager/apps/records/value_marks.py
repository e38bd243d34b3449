"""The ledger's notes on variables and secrets: which have failed, and who set earlier ones."""

from collections.abc import Collection, Container, Iterator, Sequence
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from manager.apps.records.history import History
from manager.apps.records.service_source import ServiceSource
from manager.apps.records.settings import SECRET, SettingKey, Settings, read_settings
from manager.apps.records.source_history import SourceHistory
from manager.apps.specs.health import found_no_node, last_crashed_spec, was_rolled_back
from manager.apps.specs.spec_entries import secret_ids
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.ledger import Author
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary
from shoal.model.rollouts import AppRollout, Phase, StoredStep
from shoal.model.spec.service import ServiceSpec


def mark_of(key: SettingKey, value: str | None) -> str:
    """Return the name of a setting's value in the ledger; None stands for its removal."""
    return sha256(msgspec.json.encode([key, value])).hexdigest()[:16]


def failed_settings(history: History, settings: Settings) -> frozenset[SettingKey]:
    failed = set(history.ledger.failed_values)
    entries = settings.entries.items()
    return frozenset(key for key, entry in entries if mark_of(key, entry.current) in failed)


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
    entries = read_settings(view, sealer, history.app).entries
    sources, marks = SourceHistory(view, sealer, history), set(history.ledger.failed_values)
    for spec in specs:
        working = history.working(spec.name)
        if working is None or history.release_number(working) != history.release_number(spec):
            continue
        bad, good = sources.of(spec), sources.of(working)
        for key, entry in entries.items():
            pairs = zip(_values(key, spec, bad), _values(key, working, good), strict=True)
            if any(new != old and new in (entry.current, None) for new, old in pairs):
                marks.add(mark_of(key, entry.current))
    return history.with_ledger(failed_values=tuple(sorted(marks)))


def with_settings_changed(
    sources: SourceHistory, before: Settings, after: Settings, retried: Container[SettingKey]
) -> History:
    """Let new and retried values travel, and remember who set replaced ones."""
    history, entries = sources.history, after.entries
    failed = (key for key in failed_settings(history, after) if key not in retried)
    authors = dict(history.ledger.authors) | {
        mark_of(key, old.value): Author(old.updated_by, old.by_app_user, old.by_admin)
        for key, old in before.entries.items()
        if not old.is_removed and entries.get(key) != old
    }
    stored = {mark_of(key, entry.current) for key, entry in entries.items()}
    in_use = set(_marks_in_use(sources, entries)) - stored if authors else set()
    return history.with_ledger(
        failed_values=tuple(sorted(mark_of(key, entries[key].current) for key in failed)),
        authors={mark: author for mark, author in authors.items() if mark in in_use},
    )


def _marks_in_use(sources: SourceHistory, keys: Collection[SettingKey]) -> Iterator[str]:
    values = {
        (key, value)
        for version in sources.history.versions
        for name, source in sources.of_version(version).items()
        for key in keys
        for value in _values(key, version.services[name], source)
    }
    return (mark_of(key, value) for key, value in values)


def _values(
    key: SettingKey, spec: ServiceSpec, source: ServiceSource
) -> tuple[str | None, ...]:
    """Return a setting's value for each way in which it can reach a spec."""
    if key.kind == SECRET:
        return (secret_ids(spec).get(secret_name(app_of(spec.labels), key.name)),)
    return source.value(key.name), source.applied.named_values.get(key.name)
