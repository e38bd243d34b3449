"""Decides when failing tasks and repeated pulls make the node verify an image."""

import asyncio
from collections import Counter
from collections.abc import Callable

import msgspec

from shoal.common.clock import monotonic
from shoal.model.formats.registry_auth import RegistryAuth

FAILURES = 2
COUNTED_IMAGES = 1000
TRUSTED_SECONDS = 24 * 3600.0
"""How long a verified image is not read again, however often its tasks fail."""


class Suspect(msgspec.Struct, frozen=True, kw_only=True):
    """An image to verify, with the name and credentials by which it is pulled."""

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
        self._pulled_at: dict[str, float] = {}

    def pulled_again(self, suspect: Suspect) -> None:
        self._pulled_at = self._recent(self._pulled_at)
        if suspect.image_id not in self._pulled_at:
            self._pulled_at[suspect.image_id] = self._now()
            self._waiting.setdefault(suspect.image_id, suspect)
            self.wake.set()

    def task_failed(self, suspect: Suspect) -> None:
        self._taken_at = self._recent(self._taken_at)
        if suspect.image_id in self._taken_at:
            return
        self._failures[suspect.image_id] += 1
        if len(self._failures) > COUNTED_IMAGES:
            del self._failures[next(iter(self._failures))]
        if self._failures[suspect.image_id] >= FAILURES:
            self._waiting[suspect.image_id] = suspect
            self.wake.set()

    def take(self) -> Suspect | None:
        """Return the next image to verify. If failures led to that, later ones are ignored."""
        if not self._waiting:
            return None
        suspect = self._waiting.pop(next(iter(self._waiting)))
        if self._failures.pop(suspect.image_id, 0) >= FAILURES:
            self._taken_at[suspect.image_id] = self._now()
        return suspect

    def was_repaired(self, image_id: str) -> None:
        """Count failures and pulls again: a disk that has damaged an image may do so again."""
        self._taken_at.pop(image_id, None)
        self._pulled_at.pop(image_id, None)

    def _recent(self, times: dict[str, float]) -> dict[str, float]:
        return {image: at for image, at in times.items() if at > self._now() - TRUSTED_SECONDS}
