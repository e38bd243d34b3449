"""What this host's images mean to the rest of its cluster.

Before an image is removed, managers are asked whether it is the last copy of one that a service
needs. Meanwhile this host does not count as having it. So if the last two hosts want to remove
it at the same time, both are told that theirs is the last, and nothing is lost.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

from agent.images.image import Image, RemoteDescriptor
from agent.images.registry.endpoints import Endpoint
from shoal.common.pki.image_tickets import Signers
from shoal.model.built_steps import BuiltStep
from shoal.model.errors import FailedPrecondition

LastCopies = Mapping[str, Sequence[str]]
"""The names of the services that need an image, by its digest."""


class ClusterImages(Protocol):
    """The images of the cluster that this host is in."""

    async def last_copies(self, digests: Collection[str]) -> LastCopies:
        """Return which of this host's images services need and no other host has.

        Raises:
            Unavailable: no manager answers.
        """
        ...

    async def needed_digests(self, digests: Collection[str]) -> set[str]:
        """Return the digests and image ids that a service or a kept version of an app names.

        Raises:
            ClusterError: no manager answers, or it has an earlier version.
        """
        ...

    async def named_uploads(self, digests: Collection[str]) -> Mapping[str, bool]:
        """As `needed_digests`, for uploaded files, each with whether it is still needed."""
        ...

    async def is_elsewhere(self, digest: str) -> bool:
        """Whether another host has an image."""
        ...

    async def describe(self, name: str) -> RemoteDescriptor | None:
        """Describe the newest image that got this name on another manager's host, if any."""
        ...

    async def are_shared(self) -> bool:
        """Whether every host gets images from other hosts; earlier versions do not."""
        ...

    async def built_steps(self) -> Sequence[BuiltStep]:
        """Return the build caches of the other managers that answer; none to a worker."""
        ...

    def endpoint(self, address: str) -> Endpoint:
        """Return the endpoint of the host at `HOST:PORT`."""
        ...

    def signers(self) -> Signers:
        """Return whose tickets this host accepts."""
        ...

    async def pull(self, name: str) -> Image:
        """Get an image from another host or from its registry."""
        ...


class OtherHosts:
    """Asks the cluster; `find_cluster` returns None while this host is in none."""

    def __init__(self) -> None:
        self.find_cluster: Callable[[], ClusterImages | None] = lambda: None
        self._leaving = Counter[str]()

    def is_leaving(self, digest: str) -> bool:
        """Whether an image may be removed at any moment, so that nobody may rely on it."""
        return self._leaving[digest] > 0

    @asynccontextmanager
    async def removing(self, digests: Collection[str]) -> AsyncIterator[LastCopies]:
        """Yield which of these images would be lost; meanwhile they count as gone."""
        cluster = self.find_cluster()
        if cluster is None or not digests:
            yield {}
            return
        self._leaving.update(digests)
        try:
            yield await cluster.last_copies(digests)
        finally:
            self._leaving.subtract(digests)

    async def is_elsewhere(self, digest: str) -> bool:
        """Whether another host has an image."""
        cluster = self.find_cluster()
        return cluster is not None and await cluster.is_elsewhere(digest)

    async def describe(self, name: str) -> RemoteDescriptor | None:
        """Describe the newest image that got this name on another manager's host, if any."""
        cluster = self.find_cluster()
        return await cluster.describe(name) if cluster is not None else None

    async def get_images_from_here(self) -> bool:
        """Whether every other host can get an image that only this one has."""
        cluster = self.find_cluster()
        return cluster is not None and await cluster.are_shared()

    async def built_steps(self) -> Sequence[BuiltStep]:
        """Return the build caches of the other managers, if this host is one."""
        cluster = self.find_cluster()
        return await cluster.built_steps() if cluster is not None else ()

    async def copy(self, name: str) -> Image:
        """Get an image, because managers want a copy here."""
        return await self._required_cluster().pull(name)

    def endpoint(self, address: str) -> Endpoint:
        """Return the endpoint of the host at `HOST:PORT`."""
        return self._required_cluster().endpoint(address)

    def signers(self) -> Signers:
        """Return whose tickets this host accepts."""
        return self._required_cluster().signers()

    def _required_cluster(self) -> ClusterImages:
        cluster = self.find_cluster()
        if cluster is None:
            raise FailedPrecondition("this host is in no cluster")
        return cluster
