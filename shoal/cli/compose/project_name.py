"""Finds the app name of a directory's project, without loading the project."""

from collections.abc import Mapping
from pathlib import Path

from shoal.cli.compose.discovery import locate
from shoal.cli.compose.implied_project import implies_project
from shoal.cli.compose.local_files import LocalFiles
from shoal.cli.compose.project import ProjectOptions
from shoal.model.errors import InvalidArgument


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
