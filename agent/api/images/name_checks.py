"""Asks this host's manager to authorize image tags and uses for the store's `name_guard`."""

import asyncio

import msgspec
import structlog

from agent.api.cluster import ClusterGateway
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.engine_http.client_request import build_target
from shoal.model.access.image_names import ImageAccess, NameChanges
from shoal.model.api.routes.git_routes import BASE_IMAGE_LOGIN
from shoal.model.api.routes.shoal_routes import (
    IMAGE_ACCESS_CHECK,
    IMAGE_NAMES_CHECK,
    IMAGE_USE_CHECK,
)
from shoal.model.errors import ClusterError, PermissionDenied, Unavailable

_log = structlog.get_logger(__name__)

_ANSWER_SECONDS = 3.0


class ManagerAdmission:
    """Implements `ImageAdmission` with requests to this host's manager."""

    def __init__(self, manager: ClusterGateway) -> None:
        self._manager = manager

    async def admit_names(self, changes: NameChanges) -> None:
        """Ask the manager to authorize changes to image names.

        Does nothing on a worker, where changes come only from authorized commits.
        """
        if self._manager.is_manager:
            await self._manager.ask(
                "POST", IMAGE_NAMES_CHECK.path(), msgspec.json.encode(changes)
            )

    async def admit_access(self, access: ImageAccess) -> None:
        """Ask the manager whether the caller, who is limited to apps, may use an image."""
        await self._manager.ask("POST", IMAGE_ACCESS_CHECK.path(), msgspec.json.encode(access))

    async def source_login(self, repository: str) -> str:
        """Ask the manager for the login that the calling git job's source has, or ""."""
        target = build_target(BASE_IMAGE_LOGIN.path(), query={"repository": repository})
        return str((await self._manager.ask("GET", target))["Login"])

    async def admit_use(self, image: str, use: str) -> None:
        """Authorize use of an image; allow an admin's for repairs if the manager is down."""
        if not self._manager.is_manager:
            return
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                query = {"image": image, "use": use}
                await self._manager.ask(
                    "GET", build_target(IMAGE_USE_CHECK.path(), query=query)
                )
        except PermissionDenied:
            raise
        except (ClusterError, TimeoutError) as error:
            if caller_is_limited():
                raise Unavailable(
                    f"the manager did not say who tagged {image}: try again"
                ) from error
            _log.warning(
                "failed to check with the manager who tagged an image",
                image=image,
                reason=str(error),
            )
