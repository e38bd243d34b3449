"""Build cache keys, equal on every host for the same step on the same image.

`cache_key` covers the inputs of a step, and is stored in the step's history entry. Every kind
of cache compares it: local images, other managers, `--cache-from`.

COMPAT(stored 0.2): Images of versions before 0.3 have no `cache_key`, so they never match.
"""

import hashlib
from collections.abc import Iterable

import msgspec

from agent.images.image import Image
from agent.images.image_maker import Draft
from agent.images.store import ImageStore
from shoal.common.engine_http.callers import caller_apps, caller_is_limited
from shoal.model.built_steps import MAX_STEPS, BuiltStep
from shoal.model.git.grants import scope_in

_BY_DEPLOYER = "deployer:"
_FORMAT = 1
"""Increment it when the same inputs produce a different result, or a key lacked an input."""


def cache_key(*inputs: object) -> str:
    """Return the digest of a step's inputs, except its parent image."""
    return hashlib.sha256(msgspec.json.encode((_FORMAT, inputs), order="sorted")).hexdigest()


def step_key(*inputs: object) -> str:
    """Return a step's `cache_key`. Users who are limited to apps share steps with no others.

    The key lacks a step's secrets, so a hit could hand over what another app fetched with them.
    """
    apps = caller_apps()
    return cache_key(*inputs, apps) if apps else cache_key(*inputs)


def keys_of_draft(draft: Draft) -> tuple[str, ...]:
    """Return the cache keys a step may match; admins never reuse deployers' steps."""
    key = cache_key(draft.base, draft.cache_key)
    return (key, _of_deployer(key, caller_apps())) if caller_is_limited() else (key,)


def key_of_image(image: Image) -> str:
    """Return the cache key of the step that created an image; "" if it has none."""
    if not image.history or not image.history[-1].cache_key:
        return ""
    key = cache_key(image.parent, image.history[-1].cache_key)
    return _of_deployer(key, image.by_app.split(",")) if image.by_deployer else key


def _of_deployer(key: str, apps: Iterable[str]) -> str:
    """A loaded image can claim any key, so git jobs with grants reuse only their own steps."""
    return _BY_DEPLOYER + (cache_key(key, scope) if (scope := scope_in(apps)) else key)


class OwnSteps:
    """Lists this host's cached build steps, so that other managers can reuse them."""

    def __init__(self, images: ImageStore) -> None:
        self._images = images

    def newest(self) -> list[BuiltStep]:
        """Return the most recently built steps. Blocking."""
        built = [
            image for image in self._images.list() if image.built_at and key_of_image(image)
        ]
        built.sort(key=lambda each: each.built_at, reverse=True)
        return [
            BuiltStep(
                key=key_of_image(image),
                image_id=image.id,
                manifest=image.manifest_digest,
                built_at=image.built_at,
            )
            for image in built[:MAX_STEPS]
        ]
