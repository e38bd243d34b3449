"""What the editor must know of an app's settings. Reads files, so use a thread."""

from collections import defaultdict
from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.commands.editor import EditorSettings
from manager.apps.desired_state.app_state import read_state
from manager.apps.desired_state.failed_values import judged_history
from manager.apps.files.drift import Place
from manager.apps.files.uses import UseFinder
from manager.apps.files.variable_references import ValueMasks
from manager.apps.history.history_store import read_history
from manager.apps.history.service_source import DeployedProject, ServiceSource
from manager.apps.history.settings import Settings, read_settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.history.versions import current_specs, stored_versions
from manager.apps.render.refresh import Refresher
from manager.apps.services.spec_entries import entry_for
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.versions import short_name
from shoal.model.spec.service import ServiceSpec


def editor_settings(
    view: View, sealer: Sealer, app: str, kept: WrittenProject | None
) -> EditorSettings:
    """Return the settings with which the editor reads `kept`, the app's stored files."""
    state = read_state(view, sealer, judged_history(view, sealer, app))
    settings, history = state.settings.stored, state.sources
    running = history.running()
    known = (source for sources in history.newest_first() for source in sources.values())
    source = next(
        (source for source in known if source.project.written == kept),
        ServiceSource(DeployedProject(kept)),
    )
    if settings == Settings():
        return EditorSettings(variables=source.project.variables, running=running)
    refresher = Refresher(view, state, running)
    shown = state.settings.of_service()  # an edit applies no pending value
    applied = refresher.wanted(source, ServiceSpec()).applied
    applied = replace(
        applied,
        values={**applied.values, **shown.values},
        secrets=applied.secrets | shown.secret_names,
    )
    places: set[Place] = set()
    behind: dict[str, dict[str, str | None]] = {}
    for name, spec in current_specs(view, app).items():
        own, key = running[name], short_name(spec)
        uses = refresher.finder.of(own, spec)
        names = refresher.changed_names(own, refresher.wanted(own, ServiceSpec()), uses)
        behind[name] = {variable: own.value(variable) for variable in names}
        places.update(_places_of_settings(key, own, settings, has_old_values=bool(names)))
    return EditorSettings(
        variables=source.project.variables,
        applied=applied,
        running=running,
        behind=behind,
        places=frozenset(places),
        masks=_masks(view, app, settings, history, refresher.finder),
    )


def _places_of_settings(
    key: str, source: ServiceSource, settings: Settings, *, has_old_values: bool
) -> Iterator[Place]:
    if has_old_values:
        yield ("services", key)
    if settings.secrets:
        yield ("services", key, "secrets")
    for name in source.applied.named_values:
        yield ("services", key, "environment", name)


def value_masks(view: View, sealer: Sealer, app: str) -> ValueMasks:
    if (settings := read_settings(view, sealer, app)) == Settings():
        return ValueMasks()
    return _masks(
        view, app, settings, SourceHistory(view, sealer, read_history(view, app)), UseFinder()
    )


def _masks(
    view: View, app: str, settings: Settings, history: SourceHistory, finder: UseFinder
) -> ValueMasks:
    environment = defaultdict[tuple[str, str], dict[str, str]](dict)
    other = defaultdict[str, dict[str, str]](dict)
    specs = {
        name: spec for one in stored_versions(view, app) for name, spec in one.services.items()
    } | current_specs(view, app)
    current = settings.values

    def forms(name: str, value: str | None) -> dict[str, str]:
        values = filter(None, (value, current.get(name))) if name in settings.variables else ()
        texts = ((text, entry_for("", text).removeprefix("=")) for text in values)
        return {form: name for pair in texts for form in pair}

    for sources in history.newest_first():
        for service in sources.keys() & specs.keys():
            source, key = sources[service], short_name(specs[service])
            uses = finder.of(source, specs[service])
            for entry, names in uses.environment.items():
                for name in names:
                    environment[key, entry] |= forms(name, source.value(name))
            for name in uses.other:
                other[key] |= forms(name, source.value(name))
            for name, value in source.applied.named_values.items():
                environment[key, name] |= forms(name, value)
    for name, setting in settings.variables.items():
        for key in setting.services:
            environment[key, name] |= forms(name, None)
    return ValueMasks(dict(environment), dict(other))
