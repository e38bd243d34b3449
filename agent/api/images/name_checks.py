"""Takes the questions of `agent.images.name_guard` to this host's manager."""

import asyncio

import msgspec
import structlog

from agent.api.cluster import ManagerClient
from shoal.common.engine_http.client_request import build_target
from shoal.model.access.image_names import NameChanges
from shoal.model.api.shoal_routes import IMAGE_NAMES_CHECK, IMAGE_USE_CHECK
from shoal.model.errors import ClusterError, PermissionDenied

_log = structlog.get_logger(__name__)

_ANSWER_SECONDS = 3.0


async def admit_names(manager: ManagerClient, changes: NameChanges) -> None:
    """On a worker, a deployer names images only by commits, which a manager has checked."""
    if manager.is_manager:
        await manager.ask("POST", IMAGE_NAMES_CHECK.path(), msgspec.json.encode(changes))


async def admit_use(manager: ManagerClient, image: str, use: str) -> None:
    """A manager that is down must not keep root from running what repairs it."""
    if not manager.is_manager:
        return
    try:
        async with asyncio.timeout(_ANSWER_SECONDS):
            query = {"image": image, "use": use}
            await manager.ask("GET", build_target(IMAGE_USE_CHECK.path(), query=query))
    except PermissionDenied:
        raise
    except (ClusterError, TimeoutError) as error:
        _log.warning("manager does not tell who named an image", image=image, reason=str(error))
