"""Finds the registry credentials that a command sends to the cluster."""

import contextlib
import os
import re
from collections.abc import Callable, Iterable

from shoal.cli.client.api import Client
from shoal.cli.client.docker_config import DockerConfig
from shoal.model.api.routes.shoal_routes import INGRESS_STATUS
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.traefik_source import may_pull, traefik_image

_DOCKER_LOGIN = re.compile(r"(denied for (\S+), [a-z ]+)'docker login'")


def with_login_advice(message: str, advice: str) -> str:
    """Replace `docker login` in a pull error, which has Docker's words.

    `advice` may contain `{repository}` and `{registry}`.
    """

    def advised(found: re.Match[str]) -> str:
        registry = parse_reference(found[2]).domain
        return found[1] + advice.format(repository=found[2], registry=registry)

    return _DOCKER_LOGIN.sub(advised, message)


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


async def credentials_for_traefik(
    spec: IngressSpec, warn: Callable[[str], None]
) -> dict[str, RegistryAuth]:
    """Return the user's credentials for the registry of Traefik's image, if nodes pull one."""
    images = [traefik_image(spec.traefik)] if may_pull(spec.traefik) else []
    return await credentials_for(images, warn)


async def credentials_for_domain(
    client: Client, warn: Callable[[str], None]
) -> dict[str, RegistryAuth]:
    """Return the credentials for Traefik's image, only if a new domain would start Traefik."""
    if not DockerConfig.load(os.environ).may_have_logins:
        return {}
    status = await client.get(INGRESS_STATUS.path(), IngressStatus)
    return await credentials_for_traefik(status.spec, warn) if status.needs_login else {}
