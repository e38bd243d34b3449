"""Asks registries about tags, without pulling. See docs/design/rollouts.md#image-updates."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from datetime import datetime
from http import HTTPStatus

from msgspec import Struct
from msgspec.structs import replace

from agent.images import manifest as documents
from agent.images.registry import errors
from agent.images.registry.endpoints import RegistrySettings
from agent.images.registry.errors import RegistryError
from agent.images.registry.repository import Repository, open_repository
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import Clock, monotonic
from shoal.model.api.node_checks.tag_lookups import (
    DIGEST_SECONDS,
    LIST_SECONDS,
    NewerTags,
    PresentTag,
)
from shoal.model.formats.image_reference import DEFAULT_DOMAIN, DEFAULT_TAG, Reference
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.formats.version_tags import is_version, newer_versions

CACHE_SECONDS = 600.0
_SHORT_WAIT, _DEFAULT_PAUSE, _MAX_PAUSE = 5.0, 60.0, 24 * 3600.0
_INDEXES = (documents.DOCKER_LIST, documents.OCI_INDEX)

_NameAndLogin = tuple[str, RegistryAuth | None]


class _TagList(Struct, frozen=True):
    tags: frozenset[str]
    listed_at: datetime
    expiry: asyncio.TimerHandle


class TagLookups:
    """Remembers tag lists and rate limits, each only for the login that got them.

    So nobody learns about a private repository without its login, and one account's limit stops
    no other. Digests are never cached: each check proves that the login is still accepted.
    """

    def __init__(self, settings: RegistrySettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._lists: dict[_NameAndLogin, _TagList] = {}
        self._paused_until: dict[_NameAndLogin, float] = {}

    async def present(self, image: Reference, auth: RegistryAuth | None) -> PresentTag:
        """Look up an image's tag, and compare it with the image's digest."""
        return await self._present(image, image.tag or DEFAULT_TAG, auth, self._settings)

    async def present_to_anyone(self, image: Reference) -> PresentTag:
        """Do the same without any login, not even that of the host's credential helper.

        An image without a tag is looked up by its digest: a repository may have no `latest`.
        """
        name = image.tag or image.digest or DEFAULT_TAG
        settings = replace(self._settings, credential_helpers={})
        return await self._present(image, name, None, settings)

    async def _present(
        self, image: Reference, name: str, auth: RegistryAuth | None, settings: RegistrySettings
    ) -> PresentTag:
        async with self._open(image, auth, settings, DIGEST_SECONDS) as repository:
            digest, media_type = await repository.identify(name)
            has_moved = digest != image.digest
            if has_moved and image.digest and media_type in _INDEXES:
                has_moved = not await _is_platform_of(repository, digest, image.digest)
        return PresentTag(digest=digest, has_moved=has_moved)

    async def newer(
        self, name: Reference, tags: Collection[str], auth: RegistryAuth | None, *, fresh: bool
    ) -> dict[str, NewerTags]:
        """Return the newer versions of those `tags` that the repository's list has."""
        key = name.name, auth
        listed = self._lists.get(key)
        if fresh or listed is None or not listed.tags.issuperset(tags):
            # A mirror may list only the tags that it has cached.
            direct = replace(self._settings, mirrors=())
            async with self._open(name, auth, direct, LIST_SECONDS) as repository:
                listed = self._remember(key, await repository.tags(is_version))
        found = {}
        for tag in listed.tags.intersection(tags):
            newer = await asyncio.to_thread(newer_versions, tag, listed.tags)
            found[tag] = NewerTags(**newer._asdict(), listed_at=listed.listed_at)
        return found

    def _remember(self, key: _NameAndLogin, tags: Collection[str]) -> _TagList:
        if key in self._lists:
            self._lists[key].expiry.cancel()
        expiry = asyncio.get_running_loop().call_later(CACHE_SECONDS, self._lists.pop, key)
        self._lists[key] = _TagList(frozenset(tags), self._clock.now(), expiry)
        return self._lists[key]

    @asynccontextmanager
    async def _open(
        self,
        name: Reference,
        auth: RegistryAuth | None,
        settings: RegistrySettings,
        seconds: float,
    ) -> AsyncIterator[Repository]:
        """Connect to a repository, unless its registry has asked for a pause."""
        is_mirrored = name.domain == DEFAULT_DOMAIN and settings.mirrors
        server = settings.mirrors[0] if is_mirrored else name.domain
        key, now, waited = (server, auth), monotonic(), 0.0
        self._paused_until = {who: end for who, end in self._paused_until.items() if end > now}
        if key in self._paused_until:
            raise errors.rate_limited(name.domain, _rate_limit(self._paused_until[key] - now))

        def refuse_long_wait(wait: float) -> None:
            nonlocal waited
            waited += max(wait, 1.0)
            if waited > _SHORT_WAIT:
                raise _rate_limit(wait)

        try:
            async with (
                awake_timeout(seconds),
                open_repository(name, auth, settings, refuse_long_wait) as repository,
            ):
                yield repository
        except TimeoutError as error:
            raise errors.unreachable(name.domain, f"no answer within {seconds:g} s") from error
        except RegistryError as error:
            if error.status == HTTPStatus.TOO_MANY_REQUESTS or error.retry_after:
                pause = min(error.retry_after or _DEFAULT_PAUSE, _MAX_PAUSE)
                self._paused_until[key] = monotonic() + pause
            raise errors.lookup_error(name, error, has_login=auth is not None) from error


def _rate_limit(seconds: float) -> RegistryError:
    return RegistryError(HTTPStatus.TOO_MANY_REQUESTS, retry_after=seconds)


async def _is_platform_of(repository: Repository, index: str, digest: str) -> bool:
    """Whether an index lists a digest. Reads the index only if the digest is no index too."""
    try:
        _, media_type = await repository.identify(digest)
    except RegistryError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return False
    if media_type in _INDEXES:
        return False
    # Unlike a HEAD request, this one counts as a pull at the registry.
    parsed = documents.parse_manifest(await repository.manifest(index))
    entries = parsed.manifests if isinstance(parsed, documents.Index) else ()
    return any(entry.digest == digest for entry in entries)
