"""Treats `replicas: 0` in a Compose file as part of the release. Reads files, so use a thread.

A change from 0 adds a service, and a change to 0 drops it. Other numbers, `shoal scale` and
stored variables stay apart from releases.
"""

from msgspec.structs import replace

from manager.apps.desired_state.app_state import AppState
from manager.apps.files.uses import Uses
from manager.apps.history.edits_outside_files import REPLICAS, edits_in_effect, edits_of
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import VARIABLE, SettingKey
from manager.apps.render.target import Target
from manager.state.replicas import has_no_replicas
from manager.state.view import View
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.defaults import replicas_of
from shoal.model.sidecars import owner_names
from shoal.model.spec.service import ServiceSpec


def switched_by_files(before: AppState, target: Target) -> frozenset[str]:
    """Return the services that a deploy or an edit adds or drops in this way."""
    return frozenset(
        name
        for name, service in target.app.services.items()
        if (old := before.release.get(name)) is not None
        and has_no_replicas(old.service.spec) != has_no_replicas(service.spec)
        and _uses(before, old.source, service.spec).sets_no_replicas
        != _uses(before, target.sources[name], service.spec).sets_no_replicas
    )


def switched_by_rollback(
    view: View, before: AppState, target: Target
) -> dict[str, ServiceSpec]:
    """Return the entries of `AppState.scale` by which a rollback undoes such changes."""
    scale = before.scale
    wanted = {n: one.spec for n, one in target.app.services.items() if n in scale}
    switched = {n for n, spec in wanted.items() if _is_undone(view, before, target, spec)}
    switched |= {
        name
        for name, spec in wanted.items()
        for owner in switched.intersection(owner_names(spec))
        if replicas_of(scale[name]) == replicas_of(scale[owner])
    }
    return {
        name: with_replicas(
            scale[name],
            max(replicas_of(wanted[name]), 1) if has_no_replicas(scale[name]) else 0,
        )
        for name in switched
    }


def _is_undone(view: View, before: AppState, target: Target, spec: ServiceSpec) -> bool:
    name, present = spec.name, before.scale[spec.name]
    restored = _uses(before, target.sources[name], spec)
    if has_no_replicas(present) == restored.sets_no_replicas:
        return False
    running = _uses(before, before.release[name].source, spec)
    edits = edits_in_effect(edits_of(view, target.app.name), present)
    is_by_hand = any(edit.setting == REPLICAS for edit in edits)
    if restored.sets_no_replicas:
        return running.sets_replicas and not is_by_hand
    # After a failed deploy, the running spec counts as that of an earlier version.
    later = (v for v in before.history.versions if v.number > target.restores)
    sources = (before.sources.of_version(v)[name] for v in later if name in v.services)
    return running.sets_no_replicas or (
        not is_by_hand and any(_uses(before, one, spec).sets_no_replicas for one in sources)
    )


def _uses(state: AppState, source: ServiceSource, spec: ServiceSpec) -> Uses:
    """Return what the files say, without replicas that a stored variable may decide."""
    uses, stored = state.finder.of(source, spec), state.settings.stored.entries
    if any(SettingKey(VARIABLE, name) in stored for name in uses.in_replicas):
        return replace(uses, sets_replicas=False, sets_no_replicas=False)
    return uses
