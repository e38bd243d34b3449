"""Selects the project files that managers store for the dashboard's editor.

Any user who may edit the app can read these files. So Compose files are stored without secret
contents, and only variables that end up in specs and configs are included.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from typing_extensions import override

from shoal.cli.compose.project import Project
from shoal.cli.compose.referenced_files import stand_ins
from shoal.common.compose.file_reader import Files
from shoal.common.compose.without_folder import SpecReader, definitions, spelled_out_secrets
from shoal.model.apps.compose_files import NOT_KEPT, WrittenProject
from shoal.model.compose.text_changes import ABSENT, with_value
from shoal.model.compose.yaml_documents import YamlDocument
from shoal.model.errors import InvalidArgument

_VARIABLE = re.compile(r"\$\$|\$\{?(\w+)", re.ASCII)


class _Recorder(SpecReader):
    """Records the files it reads and the variables they reference."""

    def __init__(self, directory: Path, files: Files, profiles: Collection[str]) -> None:
        super().__init__(directory, files, profiles)
        self.texts: dict[str, str] = {}
        self.env_files: dict[str, dict[str, str]] = {}
        self.named: set[str] = set()

    @override
    def documents(self, path: Path) -> list[YamlDocument]:
        self.texts[self.name(path)] = self.text(path).replace("\r\n", "\n")
        found = super().documents(path)
        for document in found:
            values, configs = repr(document.content), definitions(document.content, "configs")
            self.named.update(_VARIABLE.findall(values.replace("'~", "$HOME/")))
            self.named.update(str(config.get("environment")) for config in configs.values())
        return found

    @override
    def dotenv(
        self, path: Path, variables: Mapping[str, str], earlier: Mapping[str, str]
    ) -> dict[str, str]:
        found = super().dotenv(path, variables, earlier)
        own = {name: value for name, value in found.items() if earlier.get(name) != value}
        self.env_files.setdefault(self.name(path), {}).update(own)
        return found

    @override
    def raw_variables(self, path: Path, variables: Mapping[str, str]) -> dict[str, str]:
        found = self.env_files[self.name(path)] = super().raw_variables(path, variables)
        return found


def written_project(project: Project, merged: Sequence[Path], files: Files) -> WrittenProject:
    """Return the Compose files and variables to store; raise if that is impossible."""
    active, inactive = (
        {profile for service in services.values() for profile in service.get("profiles", ())}
        for services in (project.services, project.inactive_services)
    )
    reader = _Recorder(project.directory, files, active - inactive)
    reader.load(merged, project.environment)
    in_specs = {
        entry
        for service in project.services.values()
        for key in ("environment", "labels")
        for entry in service.get(key, {}).items()
    }

    def in_use(values: Mapping[str, str]) -> dict[str, str]:
        return dict(
            item for item in values.items() if item[0] in reader.named or item in in_specs
        )

    written = WrittenProject(
        directory=str(project.directory),
        merged=tuple(map(reader.name, merged)),
        texts={name: _without_secrets(text, name) for name, text in reader.texts.items()},
        env_files={name: in_use(values) for name, values in reader.env_files.items()},
        variables=in_use(project.environment),
        profiles=tuple(sorted(active - inactive)),
        stand_ins=stand_ins(project.document, project.files, project.directory),
    )
    try:
        written.encoded()
    except UnicodeError as error:
        raise InvalidArgument("a path or a variable is not UTF-8") from error
    return written


def _without_secrets(text: str, file: str) -> str:
    for name in spelled_out_secrets(text, file):
        # Removing the key first reveals content inherited from an anchor, which would be
        # stored.
        place = ("secrets", name, "content")
        if name in spelled_out_secrets(with_value(text, place, ABSENT), file):
            raise InvalidArgument(f"{file} has the content of secret {name}: move it to a file")
        text = with_value(text, place, NOT_KEPT)
    return text
