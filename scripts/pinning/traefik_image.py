"""Pins Traefik's image to the newest patch release of its minor version."""

import asyncio
import re
from pathlib import Path

from agent.images.manifest import digest_of
from agent.images.registry.endpoints import RegistrySettings
from agent.images.registry.repository import open_repository
from shoal.model.errors import NotFound
from shoal.model.formats.image_reference import parse_reference
from shoal.model.ingress import traefik_source

_MODULE = Path(traefik_source.__file__)


def refresh(module: Path = _MODULE) -> str:
    """Rewrite `OFFICIAL_IMAGE` in the module, and return the new value."""
    text = module.read_text()
    ((pinned, name, series),) = re.findall(r'"((\S+):(v\d+\.\d+)\.\d+@sha256:\w+)"', text)
    image = asyncio.run(_newest_image(name, series))
    module.write_text(text.replace(pinned, image))
    return image


async def _newest_image(name: str, series: str) -> str:
    async with open_repository(parse_reference(name), None, RegistrySettings()) as repository:
        parts = [tag.rpartition(".") for tag in await repository.tags()]
        patches = [
            int(patch) for start, _, patch in parts if start == series and patch.isdigit()
        ]
        if not patches:
            raise NotFound(f"{name} has no release of {series}: correct OFFICIAL_IMAGE")
        tag = f"{series}.{max(patches)}"
        return f"{name}:{tag}@{digest_of(await repository.manifest(tag))}"
