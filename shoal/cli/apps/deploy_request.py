"""Builds a deploy request from a project and the command line."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterable
from typing import Any

from shoal.cli.apps.deploy_options import DeployOptions
from shoal.cli.client.api import Client
from shoal.cli.client.docker_config import DockerConfig
from shoal.cli.compose import implied_project
from shoal.cli.compose.origin import project_commit, project_origin
from shoal.cli.compose.project import Project
from shoal.model.api.apps import DeployRequest
from shoal.model.errors import ClusterError, InvalidArgument, NotFound
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth


def services_to_deploy(project: Project, options: DeployOptions) -> list[str]:
    """Return the named services and their dependencies, or all services."""
    names = list(dict.fromkeys(options.services or project.services))
    pending = [] if options.no_deps else names.copy()
    while pending:
        for needed in project.services[pending.pop()].get("depends_on") or ():
            if needed in project.services and needed not in names:
                names.append(needed)
                pending.append(needed)
    return names


async def deploy_request(
    project: Project, options: DeployOptions, warn: Callable[[str], None]
) -> DeployRequest:
    """Return the deploy request, without built images yet."""
    services = {name: project.services[name] for name in services_to_deploy(project, options)}
    images = [str(service["image"]) for service in services.values() if "image" in service]
    return DeployRequest(
        document=project.document,
        files=project.files,
        written=project.written,
        variables=project.variables,
        unbuilt=tuple(name for name, service in services.items() if "build" in service),
        credentials=await credentials_for(images, warn),
        services=tuple(options.services),
        no_deps=options.no_deps,
        inactive_services=tuple(project.inactive_services),
        remove_orphans=options.remove_orphans,
        force_recreate=options.force_recreate,
        timeout=options.timeout,
        canary=options.canary,
        origin=await asyncio.to_thread(project_origin, project.directory),
        commit=await asyncio.to_thread(project_commit, project.directory),
    )


async def credentials_for(
    images: Iterable[str], warn: Callable[[str], None]
) -> dict[str, RegistryAuth]:
    """Return the user's credentials for these images' registries only."""
    registries = set()
    for image in images:
        with contextlib.suppress(InvalidArgument):  # the manager reports it with its location
            registries.add(parse_reference(image).domain)
    config, found = DockerConfig.load(os.environ), {}
    for registry in sorted(registries):
        try:
            if auth := await config.credentials(registry):
                found[registry] = auth
        except ClusterError as error:  # public images need none
            warn(f"Continuing without credentials for {registry}: {error}")
    return found


async def last_exposed_ports(client: Client, project: Project) -> list[str]:
    """Return the ports that the last built image exposes, without a Compose file."""
    path = f"/images/{project.name}-{implied_project.SERVICE}/json"
    try:
        image = await client.get(path, dict[str, Any])
    except NotFound:
        return []
    return list(image["Config"].get("ExposedPorts") or ())
