"""Turns a directory that is declared as a secret or config into one for each file. Pure."""

import hashlib
from collections.abc import Container, Iterator, Mapping

from msgspec.structs import replace

from manager.apps.compose.app_spec import (
    AppService,
    MountedFile,
    config_references,
    secret_references,
)
from manager.apps.compose.file_modes import deployed_files
from shoal.model.apps.names import object_name
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec

_NAME_LENGTH = 64


def members_of(path: str, files: Mapping[str, bytes]) -> dict[str, str]:
    """Return the paths of a directory's files, by their names in it; nothing for a file."""
    if not path or path in files:
        return {}
    prefix = f"{path.rstrip('/')}/"
    return {
        file.removeprefix(prefix): file for file in sorted(files) if file.startswith(prefix)
    }


def member_name(directory: str, member: str) -> str:
    """Return the name of the secret or config for one file of a directory."""
    unique = hashlib.sha256(member.encode(errors="replace")).hexdigest()[:8]
    return object_name(f"{directory}-{unique}", _NAME_LENGTH)


def member_file(directory: MountedFile, member: str, path: str = "") -> MountedFile:
    return replace(
        directory,
        name=member_name(directory.name, member),
        target=f"{directory.target.rstrip('/')}/{member}",
        path=path,
    )


def with_deployed_members(
    service: AppService, stored: ServiceSpec | None, own: Container[str]
) -> AppService:
    """Take the files of directories from the stored spec, for lack of the project's folder.

    `own` has the names of the secrets and configs that are not external.
    """
    deployed = deployed_files(stored)
    files = tuple(
        member
        for file in service.files
        for member in (file.name in own and [*_deployed_members(file, deployed)]) or [file]
    )
    if files == service.files:
        return service
    template = service.spec.task_template
    container = replace(
        template.container_spec or ContainerSpec(),
        secrets=secret_references(files),
        configs=config_references(files),
    )
    spec = replace(service.spec, task_template=replace(template, container_spec=container))
    return replace(service, spec=spec, files=files)


def _deployed_members(
    directory: MountedFile, deployed: Mapping[tuple[str, str], str]
) -> Iterator[MountedFile]:
    for (section, target), name in deployed.items():
        file = member_file(directory, target.removeprefix(f"{directory.target.rstrip('/')}/"))
        if (file.section, file.target, file.name) == (section, target, name):
            yield file
