"""Lays an app's current settings over the target of every deploy, edit and rollback."""

from collections.abc import Iterable, Mapping
from typing import TypeVar

from msgspec import Struct, field
from msgspec.structs import replace

from manager.apps.intents.target import Target, with_running_services
from manager.apps.records.service_source import ServiceSource
from manager.apps.records.settings import Settings, present, read_settings
from manager.apps.records.source_history import SourceHistory, Sources
from manager.apps.records.versions import current_specs, kept_versions
from manager.apps.render.domains import untrusted_domains, with_domains
from manager.apps.render.refresh import Refreshed, Refresher
from manager.apps.render.rollbacks import KeptSettings
from manager.apps.specs.readiness import IN_PROGRESS, update_state
from manager.apps.specs.service_specs import named
from manager.apps.specs.spec_entries import container_of
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import image_of
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec

T = TypeVar("T", NetworkSpec, PayloadSpec)


class Overlay(Struct, frozen=True, kw_only=True):
    """A target with the app's settings.

    Attributes:
        sources: of all services that the app will have, to store with the version.
        new_images: the services whose image a variable has changed; it is not pinned yet.
        untrusted: by service, a setting that reaches it and that no admin has set.
        confined: by service, a change that a user who is limited to apps has prepared.
    """

    target: Target
    sources: Sources
    new_images: frozenset[str] = frozenset()
    untrusted: Mapping[str, str] = field(default_factory=dict)
    confined: Mapping[str, str] = field(default_factory=dict)


def with_settings(view: View, sealer: Sealer, target: Target) -> Overlay:
    """Return the target with the settings that `view` has. Reads files, so use a thread."""
    if target.change is not None:
        target = with_running_services(view, target)
    overlay = _with_variables_and_secrets(view, sealer, target)
    target = with_domains(view, overlay.target)
    if target.change is not None:
        target = _without_unchanged(view, target)
    untrusted = {**untrusted_domains(view, target), **overlay.untrusted}
    return replace(overlay, target=target, untrusted=untrusted)


def restored_spec(
    view: View, sealer: Sealer, spec: ServiceSpec
) -> tuple[ServiceSpec, list[str]]:
    """Return one service's earlier spec with the current settings, and the differences."""
    app = app_of(spec.labels)
    if (settings := read_settings(view, sealer, app)) == Settings():
        return spec, []
    history = SourceHistory(view, sealer, app)
    running, source = history.running(), history.of(spec)
    refresher = Refresher(view, app, settings, running)
    kept = KeptSettings(view, refresher, running, "that version")
    result = refresher.refresh(spec, source, [spec], is_old=True)
    return kept.applied_to(spec, source, result), list(kept.notices())


def _with_variables_and_secrets(view: View, sealer: Sealer, target: Target) -> Overlay:
    app = target.app
    history = SourceHistory(view, sealer, app.name)
    settings = read_settings(view, sealer, app.name)
    running = history.running()
    sources = {name: source for name, source in running.items() if name not in target.removed}
    sources |= target.sources
    if target.restores:
        sources |= _old_sources(view, history, target)
    sources |= {name: ServiceSource() for name in app.services if name not in sources}
    if settings == Settings():
        return Overlay(target=target, sources=sources)
    refresher = Refresher(view, app.name, settings, running)
    specs = named(view, (service.spec for service in app.services.values()))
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
        kept = KeptSettings(view, refresher, running, f"version {target.restores}")
        for spec in specs:
            safe = kept.applied_to(spec, sources[spec.name], results[spec.name])
            results[spec.name] = replace(results[spec.name], spec=safe)
        notices += kept.notices()
        restored = {name: result.spec for name, result in results.items()}
        running_specs = named(view, current_specs(view, app.name).values())
        if notices and restored == {spec.name: spec for spec in running_specs}:
            notices.append(
                "nothing else differs: `shoal env set` and `shoal secret set` change those, and"
                f" `shoal history {app.name}` lists earlier versions to roll back to"
            )
    return Overlay(
        target=_with_results(target, results, notices),
        sources=sources | {name: result.source for name, result in results.items()},
        new_images=frozenset(
            spec.name for spec in specs if image_of(spec) != image_of(results[spec.name].spec)
        ),
        untrusted={
            name: found
            for name, result in results.items()
            if (found := _untrusted(refresher, sources[name], result))
        },
        confined={
            name: found
            for name, result in results.items()
            if (found := _confined(refresher, sources[name], running.get(name), result))
        },
    )


def _old_sources(view: View, history: SourceHistory, target: Target) -> Sources:
    return {
        name: history.of(spec, version.number)
        for version in kept_versions(view, target.app.name)
        if version.number == target.restores
        for name, spec in version.services.items()
    }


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
    return replace(target, app=app, settings_notices=tuple(notices))


def _by_name(*groups: Iterable[T]) -> tuple[T, ...]:
    return tuple({spec.name: spec for group in groups for spec in group}.values())


def _untrusted(refresher: Refresher, old: ServiceSource, result: Refreshed) -> str:
    settings, spec = refresher.settings, result.spec
    uses = refresher.finder.of(old, spec)
    for name, entry in present(settings.variables).items():
        if not entry.by_admin and (name in uses.names or short_name(spec) in entry.services):
            return (
                f"the variable {name}, which {entry.updated_by} has set as a deployer. Check"
                f" it with `shoal env ls --reveal {name}`, and set it again as an admin"
            )
    used = {reference.secret_name for reference in container_of(spec).secrets}
    for key, entry in present(settings.secrets).items():
        if not entry.by_admin and secret_name(app_of(spec.labels), key) in used:
            return (
                f"the secret {key}, which no admin has stored. Set it again as an admin, with"
                f" `shoal secret set {key}`"
            )
    if old.project.by_deployer and refresher.changed_names(old, result.source, uses):
        return (
            "new values through a Compose file that a deployer has deployed. Check the file,"
            " add --no-deploy, and deploy it as an admin"
        )
    return ""


def _confined(
    refresher: Refresher, old: ServiceSource, running: ServiceSource | None, result: Refreshed
) -> str:
    """Describe a new value that may name another app's object, if a limited user chose it."""
    uses, entries = refresher.finder.of(old, result.spec), refresher.settings.variables
    changed = refresher.changed_names(old, result.source, uses)
    new = refresher.changed_names(running or ServiceSource(), result.source, uses)
    naming = uses.other | uses.at_deploy
    for name in sorted(naming & (changed | new) & entries.keys()):
        if entries[name].by_app_user:
            return (
                f"the variable {name}, which {entries[name].updated_by} has changed as a"
                " limited user. Check it, and set it again as an admin"
            )
    if old.project.by_app_user and naming & changed:
        return (
            "new values through a Compose file that a limited user has deployed. Check the"
            " file, add --no-deploy, and deploy it as an admin"
        )
    return ""


def _without_unchanged(view: View, target: Target) -> Target:
    """Leave out the services that a change does not reach, so their state cannot fail it.

    Updates in progress stay in: they may be those of a change that this one supersedes.
    """
    app = target.app
    chosen = {
        name
        for running in view.services_of_app(app.name)
        if (name := running.spec.name) in app.services
        if update_state(running) in IN_PROGRESS
        or _differs(view, app.services[name].spec, running.spec)
    }
    services = {
        name: replace(
            service,
            depends_on=tuple(one for one in service.depends_on if one.service in chosen),
        )
        for name, service in app.services.items()
        if name in chosen
    }
    return replace(target, app=replace(app, services=services))


def _differs(view: View, spec: ServiceSpec, running: ServiceSpec) -> bool:
    container = container_of(spec)
    ids = (
        *(one.secret_id for one in container.secrets),
        *(one.config_id for one in container.configs),
    )
    return not all(ids) or spec != named(view, [running])[0]
