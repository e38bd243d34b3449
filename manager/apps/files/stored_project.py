"""Reads a deployed project again with other values for its variables. Pure."""

from collections import ChainMap
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from typing_extensions import override

from manager.apps.files.edits import Converted, converted
from manager.apps.records.service_source import Applied
from manager.apps.volumes.folder_sources import deployed_sources, with_relative_sources
from shoal.common.compose.stored_secrets import with_stored_secrets
from shoal.common.compose.without_folder import KeptReader
from shoal.model.apps.compose_files import WrittenProject
from shoal.model.apps.settings import ProjectVariables
from shoal.model.apps.versions import app_of
from shoal.model.compose.interpolation import Interpolator
from shoal.model.compose.key_paths import KeyPath, errors_at
from shoal.model.spec.service import ServiceSpec

FOLDER_KEYS = ("build", "develop", "env_file", "extends", "label_file", "profiles", "volumes")
"""Service keys that choose files or data. New values reach them only with a deploy."""
FOLDER_SECTIONS = ("include", "volumes")


class _Interpolator(Interpolator):
    """Keeps the deploy's values where a new one would need the project's folder."""

    def __init__(self, deployed: Mapping[str, str], current: Mapping[str, str]) -> None:
        super().__init__()
        self._deployed = deployed
        self._current = current

    @override
    def tree(self, value: Any, variables: Mapping[str, str], path: KeyPath = ()) -> Any:
        is_key = len(path) == 3 and path[0] == "services" and path[2] in FOLDER_KEYS
        if is_key or (len(path) == 1 and path[0] in FOLDER_SECTIONS):
            # An included project adds the variables of its own `.env`.
            added = {name: variables[name] for name in variables if name not in self._current}
            variables = {**added, **self._deployed}
        return super().tree(value, variables, path)


class SettingsReader(KeptReader):
    """Reads stored files; `values` replace those of the deploy, and None unsets one."""

    def __init__(
        self,
        written: WrittenProject,
        variables: ProjectVariables,
        values: Mapping[str, str | None],
    ) -> None:
        super().__init__(written)
        self._templates = variables.env_files
        deployed = {**variables.inputs, **written.variables, **variables.stored}
        self.variables = _variables(deployed, variables, values)
        self.interpolator = _Interpolator(deployed, self.variables)

    @override
    def document(self) -> dict[str, Any]:
        files = [self._directory / name for name in self._project.merged]
        return self.load(files, self.variables)

    @override
    def dotenv(
        self, path: Path, variables: Mapping[str, str], earlier: Mapping[str, str]
    ) -> dict[str, str]:
        templates = self._templates.get(self.name(path), {})
        own = super().raw_variables(path, variables)
        found = {**earlier, **{key: own[key] for key in own if key not in templates}}
        visible = ChainMap(dict(variables), found)
        for name, template in templates.items():
            if template is not None:
                found[name] = self.interpolator.text(template, visible)
            elif name in variables:
                found[name] = variables[name]
        return found

    @override
    def raw_variables(self, path: Path, variables: Mapping[str, str]) -> dict[str, str]:
        return self.dotenv(path, variables, {})


def _variables(
    deployed: Mapping[str, str], project: ProjectVariables, values: Mapping[str, str | None]
) -> dict[str, str]:
    merged = {name: value for name, value in deployed.items() if name not in project.derived}
    found = {name: value for name, value in {**merged, **values}.items() if value is not None}
    for name, template in project.derived.items():
        if name not in values:
            with errors_at(".env", name):
                found[name] = Interpolator().text(template, found)
    return found


def read_project(
    written: WrittenProject,
    variables: ProjectVariables,
    applied: Applied,
    specs: Sequence[ServiceSpec],
) -> tuple[Converted, SettingsReader]:
    """Convert stored files for the given services, whose networks must be named."""
    reader = SettingsReader(written, variables, applied.values)
    loaded = with_stored_secrets(reader.document(), app_of(specs[0].labels), applied.secrets)
    sources = deployed_sources(loaded, written.directory, specs)
    document = with_relative_sources(loaded, written.directory, sources)
    files = converted(document, written.stand_ins, specs)
    # Strip line numbers, which an edit shifts.
    warnings = (warning.partition(": ")[2] for warning in reader.warnings)
    app = replace(files.app, notices=(*warnings, *files.app.notices))
    return replace(files, app=app), reader
