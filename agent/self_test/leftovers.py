"""Removes what a self-test has created, also if the agent has ended in the middle of it."""

import asyncio
import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from agent.engine.engine import Engine
from agent.images.store import ImageStore
from shoal.model.errors import NotFound

NAME_PREFIX = "shoal-self-test-"
LABELS = {"io.shoal.self-test": "true"}


def files_directory(engine: Engine) -> Path:
    return engine.run_directory / "self-test"


async def remove_test_containers(engine: Engine) -> None:
    for container in list(engine.registry):
        record = container.record
        if record.name.startswith(NAME_PREFIX) and _is_labelled(record.config.labels):
            with suppress(NotFound):
                await engine.remove(container.id, force=True)


async def remove_test_objects(engine: Engine, images: ImageStore) -> None:
    """Remove the containers, their files, the network and the images."""
    await remove_test_containers(engine)
    with suppress(FileNotFoundError):
        await asyncio.to_thread(shutil.rmtree, files_directory(engine))
    for network in engine.networks:
        if network.name.startswith(NAME_PREFIX) and _is_labelled(network.spec.labels):
            with suppress(NotFound):
                await engine.networks.remove(network.id)
    for image in images.list():
        if _is_labelled(image.config.labels or {}) and not (
            image.repo_tags or images.is_used(image)
        ):
            with suppress(NotFound):  # a parent goes with its child
                await images.remove(image.id)


def _is_labelled(labels: Mapping[str, str]) -> bool:
    return LABELS.items() <= labels.items()
