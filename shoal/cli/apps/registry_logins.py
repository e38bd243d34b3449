"""Finds the registry credentials that a deploy or rollback sends to the cluster."""

import contextlib
import os
from collections.abc import Callable, Iterable

from shoal.cli.client.docker_config import DockerConfig
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth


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
