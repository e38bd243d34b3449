"""Loads a project: finds and merges its files, and resolves local paths and variables."""

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from shoal.cli.compose.discovery import Discovered, discover, split_list
from shoal.cli.compose.implied_project import implied_project
from shoal.cli.compose.local_files import LocalFiles
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.cli.compose.referenced_files import files_for_manager, symlink_warnings
from shoal.cli.compose.stored_files import written_project
from shoal.cli.compose.untrusted_paths import PathGuard
from shoal.common.compose.assembly import Assembler
from shoal.common.compose.defaults import used_resources, with_defaults
from shoal.common.compose.env_files import with_env_and_label_files
from shoal.common.compose.file_reader import FileReader, Files
from shoal.common.compose.profiles import active_services
from shoal.common.compose.stored_secrets import with_stored_secrets
from shoal.model.apps.settings import ProjectVariables
from shoal.model.apps.warnings import Notice
from shoal.model.compose.cut_values import cut_from_entry
from shoal.model.compose.long_form import RESOURCE_KINDS
from shoal.model.errors import InvalidArgument


def load_project(options: ProjectOptions, files: Files | None = None) -> Project:
    """Read a project, also from `files` that were read before. This blocks while it reads.

    Raises:
        InvalidArgument: a file is missing or invalid; includes its name and line.
        NotFound: there is nothing to deploy, or no service of a given name.
    """
    reader = FileReader(options.directory, files or LocalFiles(options.stdin))
    reader.interpolator.how_to_set = options.how_to_set
    try:
        found = discover(options, reader)
        if not found.files:
            project = implied_project(found)
            active_services(project.services, (), options.services)  # checks the names
            return project
        if options.untrusted:
            reader.interpolator = PathGuard(
                options.untrusted, options.stored, found.templates, reader.interpolator
            )
        merged = Assembler(reader, found.directory, found.variables).assemble(found.files)
        reader.refuse_removed_keys()
        with reader.with_positions():
            project = _resolve(merged, found, options, reader)
        return _with_written(project, found, options, reader)
    except OSError as error:
        raise InvalidArgument(f"cannot read {error.filename}: {error.strerror}") from error


def _with_written(
    project: Project, found: Discovered, options: ProjectOptions, reader: FileReader
) -> Project:
    try:
        written, variables = written_project(project, found, options.stored, reader.files)
    except InvalidArgument as error:
        warning = f"the dashboard will not show the files as they are written: {error}"
        variables = ProjectVariables(stored=options.stored)
        return replace(project, warnings=(*project.warnings, warning), variables=variables)
    return replace(project, written=written, variables=variables)


def _unset_warnings(reader: FileReader) -> Iterator[str]:
    for file, name in reader.cut_values:
        yield (
            f"{file}: the value of {name} has a $ that names a variable without a value, so"
            " that part is left out. To keep the $, put the value in single quotes"
        )
    for name in sorted(reader.interpolator.unset.difference(*reader.cut_values.values())):
        yield f"the variable {name} is not set: using an empty string"


def _resolve(
    merged: dict[str, Any], found: Discovered, options: ProjectOptions, reader: FileReader
) -> Project:
    services = {
        name: with_defaults(service) for name, service in merged.get("services", {}).items()
    }
    if not services:
        names = ", ".join(map(reader.name, found.files))
        raise InvalidArgument(f"no services in {names}: define them under the key `services:`")
    profiles = options.profiles or split_list(found.variables.get("COMPOSE_PROFILES", ""))
    active = {
        name: with_env_and_label_files(name, service, found.variables, reader)
        for name, service in active_services(services, profiles, options.services).items()
    }
    document = merged | {"name": found.name, "services": active}
    if document.pop("version", None) is not None:
        reader.warnings.append(Notice("has no effect, and can be removed", "version"))
    for kind in RESOURCE_KINDS:
        document[kind] = used_resources(document, kind)
        if not document[kind]:
            del document[kind]
    document = with_stored_secrets(document, found.name, options.stored_secrets)
    for_builds = {
        secret["source"]
        for service in services.values()
        for secret in service.get("build", {}).get("secrets", ())
    }
    reader.warnings += map(Notice, symlink_warnings(document, found.directory))
    return Project(
        name=found.name,
        directory=found.directory,
        document=document,
        files=files_for_manager(document, found.directory, options.how_to_set),
        warnings=tuple(dict.fromkeys((*map(str, reader.warnings), *_unset_warnings(reader)))),
        environment=found.variables,
        secret_files=tuple(
            s["file"] for s in merged.get("secrets", {}).values() if "file" in s
        ),
        found_files=()
        if options.files
        else tuple(map(FileReader(found.directory, reader.files).name, found.files)),
        sources=reader.sources,
        unset=frozenset(reader.interpolator.unset),
        cut_variables=tuple(
            name
            for name, template in found.templates.items()
            if cut_from_entry(template, reader.interpolator.unset)
        ),
        inactive_services={
            name: service for name, service in services.items() if name not in active
        },
        build_secrets={
            name: secret
            for name, secret in merged.get("secrets", {}).items()
            if name in for_builds
        },
    )
