"""The ledger's notes on variables and secrets: which have failed, and who set earlier ones."""

from collections.abc import Collection, Container, Iterator
from hashlib import sha256

import msgspec

from manager.apps.history.releases import History
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import SECRET, SettingKey, Settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.services.spec_entries import secret_ids
from shoal.model.apps.settings import secret_name
from shoal.model.apps.version_ledger import Author
from shoal.model.apps.versions import app_of
from shoal.model.spec.service import ServiceSpec


def mark_of(key: SettingKey, value: str | None) -> str:
    """Return the name of a setting's value in the ledger; None stands for its removal."""
    return sha256(msgspec.json.encode([key, value])).hexdigest()[:16]


def failed_settings(history: History, settings: Settings) -> frozenset[SettingKey]:
    failed = set(history.ledger.failed_values)
    entries = settings.entries.items()
    return frozenset(key for key, entry in entries if mark_of(key, entry.current) in failed)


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
        for value in values_in(key, version.services[name], source)
    }
    return (mark_of(key, value) for key, value in values)


def values_in(
    key: SettingKey, spec: ServiceSpec, source: ServiceSource
) -> tuple[str | None, ...]:
    """Return a setting's value for each way in which it can reach a spec."""
    if key.kind == SECRET:
        return (secret_ids(spec).get(secret_name(app_of(spec.labels), key.name)),)
    return source.value(key.name), source.applied.named_values.get(key.name)
