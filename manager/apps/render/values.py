"""Gives the specs of a target the variables and secrets of an `AppState`. Reads files."""

from collections.abc import Iterable, Mapping
from typing import TypeVar

from msgspec.structs import replace

from manager.apps.records.settings import Settings, read_settings
from manager.apps.render.refresh import Refreshed, Refresher
from manager.apps.render.rollbacks import KeptSettings
from manager.apps.render.target import Target
from manager.apps.render.trust import confined_setting, untrusted_setting
from manager.apps.specs.service_specs import named
from manager.apps.state.app_state import AppState, judged_history, read_state
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec

T = TypeVar("T", NetworkSpec, PayloadSpec)


def with_values(view: View, before: AppState, after: AppState, target: Target) -> Target:
    """Return the target with the values that `after` has for each service."""
    if after.settings.stored == Settings():
        return target
    sources, running = target.sources, {n: one.source for n, one in before.release.items()}
    refresher = Refresher(view, after, running)
    specs = named(view, (service.spec for service in target.app.services.values()))
    results = {
        spec.name: refresher.refresh(
            spec, sources[spec.name], specs, is_old=bool(target.restores)
        )
        for spec in specs
    }
    notices = [
        f"the variable {name} is not set: using an empty string"
        for name in sorted(frozenset().union(*(result.unset for result in results.values())))
    ]
    if target.restores:
        kept = KeptSettings(view, refresher, f"version {target.restores}")
        for spec in specs:
            safe = kept.applied_to(spec, sources[spec.name], results[spec.name])
            results[spec.name] = replace(results[spec.name], spec=safe)
        notices += kept.notices()
    reconfigured = refresher.of_running() if target.deploy else {}
    return replace(
        _with_results(target, results, notices),
        sources={**sources, **{name: result.source for name, result in results.items()}},
        reconfigured={name: result.spec for name, result in reconfigured.items()},
        new_images=frozenset(
            spec.name for spec in specs if image_of(spec) != image_of(results[spec.name].spec)
        ),
        untrusted={
            name: found
            for name, result in results.items()
            if (found := untrusted_setting(refresher, sources[name], result))
        },
        confined={
            name: found
            for name, result in results.items()
            if (found := confined_setting(refresher, sources[name], running.get(name), result))
        },
    )


def restored_spec(
    view: View, sealer: Sealer, spec: ServiceSpec
) -> tuple[ServiceSpec, list[str]]:
    """Return a service's earlier spec with the running settings, and the differences.

    The result has its networks by name.
    """
    app, (restored,) = app_of(spec.labels), named(view, [spec])
    if read_settings(view, sealer, app) == Settings():
        return restored, []
    state = read_state(view, sealer, judged_history(view, sealer, app))
    state = replace(state, settings=replace(state.settings, running=state.settings.accepted))
    refresher, source = Refresher(view, state, state.sources.running()), state.sources.of(spec)
    kept = KeptSettings(view, refresher, "that version")
    result = refresher.refresh(restored, source, [restored], is_old=True)
    return kept.applied_to(restored, source, result), list(kept.notices())


def _with_results(
    target: Target, results: Mapping[str, Refreshed], notices: Iterable[str]
) -> Target:
    app, found = target.app, results.values()
    services = {
        name: replace(service, spec=results[name].spec)
        for name, service in app.services.items()
    }
    app = replace(
        app,
        services=services,
        networks=_by_name(app.networks, *(result.networks for result in found)),
        secrets=_by_name(app.secrets, *(result.secrets for result in found)),
        configs=_by_name(app.configs, *(result.configs for result in found)),
    )
    return replace(target, app=app, notices=tuple(notices))


def _by_name(*groups: Iterable[T]) -> tuple[T, ...]:
    return tuple({spec.name: spec for group in groups for spec in group}.values())
