"""Finds the app name of a directory's project, without loading the project."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import override

from shoal.cli.compose.discovery import discover, locate
from shoal.cli.compose.implied_project import implies_project
from shoal.cli.compose.local_files import LocalFiles
from shoal.cli.compose.project_options import ProjectOptions
from shoal.common.compose.file_reader import FileReader, Files
from shoal.model.compose.yaml_documents import YamlDocument
from shoal.model.errors import InvalidArgument

_NAMING_LINE = re.compile(r"""name *:.*|(export +)?\w+=(["']?)[\w.,:/-]*\2( +#.*)?""")


def project_name(directory: Path, environment: Mapping[str, str]) -> str:
    """Return the name that `shoal deploy` uses here, or "" if there is nothing to deploy.

    Only `name:` is interpolated, so variables that the services require may be missing.
    """
    options = ProjectOptions(directory=directory, environment=environment)
    try:
        found = locate(options, LocalFiles(b""), needs_name=False)
        has_project = bool(found.files) or implies_project(found.directory)
    except (InvalidArgument, OSError) as error:
        raise InvalidArgument(
            f"cannot tell the app of this directory, so name it with --app: {error}"
        ) from error
    return found.name if has_project or environment.get("COMPOSE_PROJECT_NAME") else ""


def name_despite_errors(options: ProjectOptions, files: Files) -> str:
    """Return the app of a project with missing or invalid files, or "" if that is unclear."""
    if options.name:
        return options.name
    try:
        return discover(options, _NameReader(options.directory, files)).name
    except InvalidArgument, OSError:
        return ""


class _NameReader(FileReader):
    """Reads only `name:` and variables with plain values. A missing file is empty."""

    @override
    def text(self, path: Path) -> str:
        try:
            lines = super().text(path).splitlines()
        except InvalidArgument:
            return ""
        return "\n".join(line for line in lines if _NAMING_LINE.fullmatch(line.rstrip()))

    @override
    def documents(self, path: Path) -> list[YamlDocument]:
        return super().documents(path) if self.text(path) else []
