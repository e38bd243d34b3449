"""Finds a project's compose files, directory, variables and name."""

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from shoal.cli.compose.checkout import is_confined
from shoal.cli.compose.project_options import ProjectOptions
from shoal.common.compose.dotenv import dotenv_templates
from shoal.common.compose.file_paths import is_remote
from shoal.common.compose.file_reader import STDIN, FileReader, Files
from shoal.model.apps.warnings import Notice
from shoal.model.compose import values
from shoal.model.compose.interpolation import Interpolator
from shoal.model.compose.key_paths import errors_at
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_bool

_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDES = (
    *("compose.override.yml", "compose.override.yaml"),
    *("docker-compose.override.yml", "docker-compose.override.yaml"),
)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
"""Valid app names; more permissive than Compose, to allow `docker stack deploy` names."""


class Discovered(msgspec.Struct, frozen=True, kw_only=True):
    """A project's location. `files` is empty if it has no compose file.

    Attributes:
        by_file: the `variables` that come from `.env`, before their interpolation.
    """

    name: str
    directory: Path
    files: Sequence[Path]
    variables: Mapping[str, str]
    by_file: Mapping[Path, Mapping[str, str]] = {}

    @property
    def templates(self) -> dict[str, str]:
        return dict(item for found in self.by_file.values() for item in found.items())


def locate(options: ProjectOptions, files: Files, *, needs_name: bool = True) -> Discovered:
    """Find a project before its stored variables are known, which `.env` may require."""
    reader = FileReader(options.directory, files)
    reader.interpolator = Interpolator(strict=False)
    return discover(options, reader, needs_name=needs_name)


def discover(
    options: ProjectOptions, reader: FileReader, *, needs_name: bool = True
) -> Discovered:
    """Find a project; if its `.env` points to files elsewhere, read their `.env` too.

    Without `needs_name`, a directory whose name yields no app name, such as `/`, is accepted.
    """
    files = _paths(options, options.files)
    start = _directory(options, files)
    shell = {"PWD": str(options.directory), **options.environment, **options.stored}
    env_files = _env_files(options, start, reader)
    variables, by_file = (
        reader.add_variables(shell, env_files),
        _templates(env_files, shell, reader),
    )
    if not files:
        separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
        named = split_list(variables.get("COMPOSE_FILE", ""), separator)
        files = _paths(options, named) or _search(start, reader.warnings)
    directory = _directory(options, files)
    if directory != start:
        env_files = _env_files(options, directory, reader)
        by_file |= _templates([f for f in env_files if f not in by_file], variables, reader)
        variables = reader.add_variables(variables, env_files)
    name = (
        options.name
        or variables.get("COMPOSE_PROJECT_NAME")
        or _normalized(_name_in(files, variables, reader))
        or _normalized(directory.name)
    )
    if (name or needs_name) and not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"{name or directory.name!r} is not a valid app name: set one with --app, using"
            " letters, digits, - and _, and starting with a letter or digit"
        )
    variables["COMPOSE_PROJECT_NAME"] = name
    return Discovered(
        name=name, directory=directory, files=files, variables=variables, by_file=by_file
    )


def _templates(
    files: Sequence[Path], given: Mapping[str, str], reader: FileReader
) -> dict[Path, dict[str, str]]:
    return {
        path: {
            name: template
            for name, template in dotenv_templates(reader.text(path), reader.name(path)).items()
            if template is not None and name not in given
        }
        for path in files
    }


def split_list(text: str, separator: str = ",") -> list[str]:
    """Return the items of a variable such as COMPOSE_PROFILES."""
    return [item.strip() for item in text.split(separator) if item.strip()]


def _paths(options: ProjectOptions, names: Sequence[str]) -> list[Path]:
    if any(is_remote(name) for name in names):
        raise InvalidArgument("remote compose files are not supported: use a local copy")
    return [
        Path(name if name == STDIN else os.path.normpath(options.directory / name))
        for name in names
    ]


def _directory(options: ProjectOptions, files: Sequence[Path]) -> Path:
    if options.project_directory is None:
        return next((file.parent for file in files if file != Path(STDIN)), options.directory)
    directory = Path(os.path.normpath(options.directory / options.project_directory))
    if not directory.is_dir():
        raise InvalidArgument(f"the project directory {directory} does not exist")
    return directory


def _env_files(options: ProjectOptions, directory: Path, reader: FileReader) -> list[Path]:
    named = options.env_files or split_list(options.environment.get("COMPOSE_ENV_FILES", ""))
    if named:
        return [options.directory / name for name in named]
    is_disabled = parse_bool(options.environment.get("COMPOSE_DISABLE_ENV_FILE") or "false")
    if is_disabled is None:
        raise InvalidArgument("COMPOSE_DISABLE_ENV_FILE must be true or false")
    return [] if is_disabled else reader.default_env_files(directory)


def _search(start: Path, warnings: list[Notice]) -> list[Path]:
    """Find the compose file and its override in a directory or its parents.

    A git source names its directory, and must not get another project of the repository.
    """
    for directory in (start,) if is_confined() else (start, *start.parents):
        if found := _first_of(directory, _FILES, warnings):
            if directory != start:
                warnings.append(Notice(f"{start} has no compose file: using {found[0]}"))
            return found + _first_of(directory, _OVERRIDES, warnings)
    return []


def _first_of(directory: Path, names: Sequence[str], warnings: list[Notice]) -> list[Path]:
    found = [name for name in names if os.path.lexists(directory / name)]
    if len(found) > 1:
        warnings.append(Notice(f"found {' and '.join(found)}: using {found[0]}"))
    return [directory / name for name in found[:1]]


def _name_in(files: Sequence[Path], variables: Mapping[str, str], reader: FileReader) -> str:
    named = [
        document
        for file in files
        for document in reader.documents(file)
        if document.content.get("name")
    ]
    if not named:
        return ""
    with reader.with_positions(named[-1]), errors_at("name"):
        return reader.interpolator.text(values.text(named[-1].content["name"]), variables)


def _normalized(name: str) -> str:
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-")
