"""Builds `container_inspect` responses, in a thread if there are thousands of ports."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import Any

from agent.engine.queries import container_inspect
from agent.engine.queries.container_inspect import ContainerView
from shoal.common.aio.pacing import LARGE_BYTES, in_thread_if_large


async def inspect(view: ContainerView) -> dict[str, Any]:
    return await in_thread_if_large(_ports_size(view), lambda: container_inspect.inspect(view))


async def list_entries(
    views: Sequence[ContainerView], now: datetime, image_id: Callable[[str], str]
) -> Iterable[dict[str, Any]]:
    """Return `docker ps` entries, showing the image id where its tag has moved."""
    ids = {view.record.config.image: image_id(view.record.config.image) for view in views}

    def entry(view: ContainerView) -> dict[str, Any]:
        name, own = view.record.config.image, view.record.image_id
        return container_inspect.list_entry(view, now) | {
            "Image": name if ids[name] == own else own
        }

    if any(_ports_size(view) > LARGE_BYTES for view in views):
        return await asyncio.to_thread(lambda: list(map(entry, views)))
    return map(entry, views)


def _ports_size(view: ContainerView) -> int:
    """Estimate the size of the container's ports in a response, in bytes."""
    record = view.record
    return 50 * max(len(record.config.exposed_ports), len(record.host_config.port_bindings))
