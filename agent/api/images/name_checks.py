"""Forwards the checks of `agent.images.name_guard` to this host's manager."""

import asyncio

import msgspec
import structlog

from agent.api.cluster import ClusterGateway
from shoal.common.engine_http.client_request import build_target
from shoal.model.access.image_names import NameChanges
from shoal.model.api.shoal_routes import IMAGE_NAMES_CHECK, IMAGE_USE_CHECK
from shoal.model.errors import ClusterError, PermissionDenied

_log = structlog.get_logger(__name__)

_ANSWER_SECONDS = 3.0


async def admit_names(manager: ClusterGateway, changes: NameChanges) -> None:
    """Check name changes. On a worker they come from commits, checked already."""
    if manager.is_manager:
        await manager.ask("POST", IMAGE_NAMES_CHECK.path(), msgspec.json.encode(changes))


async def admit_use(manager: ClusterGateway, image: str, use: str) -> None:
    """Check an image's use; allow it if the manager is down, so root can repair."""
    if not manager.is_manager:
        return
    try:
        async with asyncio.timeout(_ANSWER_SECONDS):
            query = {"image": image, "use": use}
            await manager.ask("GET", build_target(IMAGE_USE_CHECK.path(), query=query))
    except PermissionDenied:
        raise
    except (ClusterError, TimeoutError) as error:
        _log.warning(
            "failed to check with the manager who tagged an image",
            image=image,
            reason=str(error),
        )
