"""Tracks the images, blobs and layers that are in use and must not be removed. Pure.

`ImagesInUse` knows which image each container uses. It is not stored: containers register again
when the agent starts. `Leases` protect blobs and layers that no image of the catalog uses yet.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from agent.images.on_disk.removal import ImageUser


class ImagesInUse:
    """The images that containers and builds use, one for each owner."""

    def __init__(self) -> None:
        self._images: dict[str, tuple[str, Callable[[], bool]]] = {}
        self._being_removed: set[str] = set()

    def acquire(self, image_id: str, owner: str, running: Callable[[], bool]) -> None:
        """Register a container or build. `running` reports whether it is running."""
        self._images[owner] = (image_id, running)

    @contextmanager
    def removing(self, *image_ids: str) -> Iterator[None]:
        """Mark images as being removed until the block ends, to block new users."""
        self._being_removed.update(image_ids)
        try:
            yield
        finally:
            self._being_removed.difference_update(image_ids)

    def is_being_removed(self, image_id: str) -> bool:
        return image_id in self._being_removed

    def release(self, owner: str) -> str:
        """Forget an owner. Return the id of its image, or "" if the owner is unknown."""
        return self._images.pop(owner, ("", None))[0]

    def has_users(self, image_id: str) -> bool:
        """Whether anything uses an image. Unlike `users_of`, threads may call it."""
        return any(used_id == image_id for used_id, _ in tuple(self._images.values()))

    def users_of(self, image_id: str) -> tuple[ImageUser, ...]:
        """Return the containers and builds that use an image."""
        return tuple(
            ImageUser(owner=owner, running=running())
            for owner, (used_id, running) in sorted(self._images.items())
            if used_id == image_id
        )


class Leases:
    """Digests of blobs and layers in use. The same digest may be leased several times."""

    def __init__(self) -> None:
        self._leased: Counter[str] = Counter()

    def __contains__(self, digest: str) -> bool:
        return self._leased[digest] > 0

    @contextmanager
    def lease(self, digests: Iterable[str]) -> Iterator[None]:
        """Protect the digests until the block ends."""
        leased = Counter(set(digests))
        self._leased += leased
        try:
            yield
        finally:
            self._leased -= leased
