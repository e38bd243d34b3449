"""Rejects containers whose images fail the host's trust policy.

Applies to standalone containers and tasks. A build checks its base images itself; its
containers run images that it built.
"""

import contextlib
from typing import Protocol

from shoal.model.container import ContainerCreate
from shoal.model.errors import NotFound


class TrustPolicy(Protocol):
    """Checks images against the host's trust policy; implemented by `ImageTrust`."""

    async def check(self, text: str) -> None:
        """Check a local image, given by name or id, before it is used.

        Raises:
            PermissionDenied: the policy does not accept it.
            NotFound: this host has no such image.
        """
        ...

    async def check_mounted(self, text: str) -> None:
        """Like `check`, but for an image that is mounted rather than run."""
        ...


async def check_images(policy: TrustPolicy, request: ContainerCreate) -> None:
    """Refuse a container if its image, or one that it mounts, is not accepted."""
    await policy.check(request.image)
    for mount in request.host_config.mounts:
        if mount.type == "image":
            with contextlib.suppress(NotFound):  # container creation reports the missing image
                await policy.check_mounted(mount.source)
