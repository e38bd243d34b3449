"""Decides when failing tasks make the node verify their image."""

import asyncio
from collections import Counter
from collections.abc import Callable

import msgspec

from shoal.common.clock import monotonic
from shoal.model.formats.registry_auth import RegistryAuth

FAILURES = 2
TRUSTED_SECONDS = 24 * 3600.0
"""How long a verified image is not read again, however often its tasks fail."""


class Suspect(msgspec.Struct, frozen=True, kw_only=True):
    """An image of a failed task, with the name and credentials by which the task pulls it."""

    image_id: str
    name: str
    auth: RegistryAuth | None = None


class Suspects:
    """The images that wait for verification. `wake` is set when one is added."""

    def __init__(self, now: Callable[[], float] = monotonic) -> None:
        self.wake = asyncio.Event()
        self._now = now
        self._failures = Counter[str]()
        self._waiting: dict[str, Suspect] = {}
        self._taken_at: dict[str, float] = {}

    def task_failed(self, suspect: Suspect) -> None:
        since = self._now() - TRUSTED_SECONDS
        self._taken_at = {image: at for image, at in self._taken_at.items() if at > since}
        if suspect.image_id in self._taken_at:
            return
        self._failures[suspect.image_id] += 1
        if self._failures[suspect.image_id] >= FAILURES:
            self._waiting[suspect.image_id] = suspect
            self.wake.set()

    def take(self) -> Suspect | None:
        """Return the next image to verify. Its failures are ignored from now on."""
        if not self._waiting:
            return None
        suspect = self._waiting.pop(next(iter(self._waiting)))
        del self._failures[suspect.image_id]
        self._taken_at[suspect.image_id] = self._now()
        return suspect

    def was_repaired(self, image_id: str) -> None:
        """Count an image's failures again: a disk that has damaged it may do so again."""
        self._taken_at.pop(image_id, None)
