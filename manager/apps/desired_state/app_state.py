"""One value for what an app's owner wants. Reading it parses files, so use a thread."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, in_order
from manager.apps.desired_state.settings import (
    Kept,
    Running,
    SettingsState,
    ValueReader,
    or_running_secrets,
)
from manager.apps.files.uses import UseFinder
from manager.apps.history.failed_settings import failed_settings
from manager.apps.history.releases import History, Specs
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import VARIABLE, added_domains, read_settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.history.versions import running_rollout
from manager.apps.services.service_specs import named
from manager.orchestration.tasks.readiness import IN_PROGRESS, update_state
from manager.state.view import View, is_stopped
from manager.store.encryption import Sealer
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.ids import SecretID
from shoal.model.spec.service import ServiceSpec


class ServiceRelease(Struct, frozen=True):
    """A service's code: a spec with its pinned image and seeds, and what it was made from.

    The spec includes the overrides of Engine API clients. Rendering only applies differences to
    it, so they stay, and a newer converter restarts nothing.
    """

    service: AppService
    source: ServiceSource


class AppState(Struct, frozen=True, kw_only=True):
    """The parts of an app, which change independently. Services have their full names.

    Attributes:
        release: in the order of `depends_on`.
        files: the Compose files of that release, which the editor shows.
        scale: for each service, a spec whose replicas it gets. One that is missing gets those
            of its release.
        sources: has the history: earlier releases, overrides, and whether they worked.
        unfinished: the services whose update has no verdict yet.
    """

    release: Mapping[str, ServiceRelease]
    files: WrittenProject | None
    settings: SettingsState
    scale: Mapping[str, ServiceSpec]
    stopped: frozenset[str]
    sources: SourceHistory
    unfinished: frozenset[str]
    finder: UseFinder

    @property
    def history(self) -> History:
        return self.sources.history


def read_state(
    view: View, sealer: Sealer, history: History, specs: Specs | None = None
) -> AppState:
    """Return the state of the app's services, or of `specs` that its history has."""
    app, specs = history.app, specs or history.live
    sources, stored = SourceHistory(view, sealer, history), read_settings(view, sealer, app)
    services, finder = view.services_of_app(app), UseFinder()
    by_name = {spec.name: spec for spec in named(view, specs.values())}
    order = in_order(specs, history.versions[-1].depends_on if history.versions else {})
    release = {
        name: ServiceRelease(
            AppService(spec=by_name[name], depends_on=waits), sources.of(specs[name])
        )
        for name, waits in order.items()
    }
    reader = ValueReader(stored, history.ledger.authors, finder)
    settings = SettingsState(
        stored=stored,
        domains=added_domains(view, app),
        failed=failed_settings(history, stored),
        running={name: reader.of(specs[name], one.source) for name, one in release.items()},
        accepted={
            spec.name: or_running_secrets(reader.of(spec, sources.of(spec)), specs[spec.name])
            for spec in map(history.accepted, specs)
        },
    )
    if settings.failed:
        removed = _of_removed_services(sources, reader, settings)
        former = _former_values(view, sources, reader, settings)
        settings = replace(settings, accepted={**removed, **settings.accepted}, former=former)
    rollout = running_rollout(view, app)
    steps = rollout.services.items() if rollout is not None else ()
    return AppState(
        release=release,
        files=sources.files(),
        settings=settings,
        scale=specs,
        stopped=frozenset(s.spec.name for s in services if is_stopped(view, s)),
        sources=sources,
        unfinished=frozenset(
            {s.spec.name for s in services if update_state(s) in IN_PROGRESS}
            | {name for name, step in steps if step.action != "keep" and not step.now.failure}
        ),
        finder=finder,
    )


def _of_removed_services(
    sources: SourceHistory, reader: ValueReader, settings: SettingsState
) -> dict[str, Running]:
    """Return what removed services last ran in place of failed values, for their rollback."""
    history, keys = sources.history, settings.failed - settings.kept().keys()
    specs = {
        name: spec
        for version in history.worked()
        for name, spec in version.services.items()
        if name not in history.live
    }
    return {
        name: {k: kept for k, kept in reader.of(spec, sources.of(spec)).items() if k in keys}
        for name, spec in specs.items()
    }


def _former_values(
    view: View, sources: SourceHistory, reader: ValueReader, settings: SettingsState
) -> Running:
    """Return the last working value of each failed variable that no service uses, or none."""
    entries = settings.stored.entries
    found = {
        key: Kept(replace(entries[key], value="", is_removed=True))
        for key in settings.failed.difference(*settings.running.values())
        if key.kind == VARIABLE and not entries[key].is_removed
    }
    for version in sources.history.worked() if found else ():
        for spec in version.services.values():
            for key, kept in reader.of(spec, sources.of(spec)).items():
                if key in found and kept is not None:
                    left = (one for one in kept.mounted if view.secret(SecretID(one.secret_id)))
                    found[key] = replace(kept, mounted=tuple(left))
    return found
