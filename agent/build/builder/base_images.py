"""Finds, pulls and protects the images that a build uses in FROM and `--from`."""

import asyncio
import platform as machine
from collections import defaultdict
from functools import partial

from msgspec.structs import replace

from agent.build.builder.request import BuildOutput, BuildRequest
from agent.images.image import Image, Origin, platform_of
from agent.images.platforms import Platform, fits, parse_platform
from agent.images.progress import run_with_progress
from agent.images.project_files import check_readable
from agent.images.pull.puller import check_platform
from agent.images.repository_check import find_in_repository
from agent.images.sharing import origin_of
from agent.images.store import ImageStore
from shoal.common.engine_http.callers import caller_apps
from shoal.common.random_values import new_hex_id
from shoal.model.errors import NotFound
from shoal.model.formats.image_reference import Reference, parse_reference
from shoal.model.formats.registry_auth import RegistryAuth, auth_for, decode_auth, encode_auth
from shoal.model.git.grants import scope_in

_ID = "sha256:"


class BaseImages:
    """The base images of one build, protected from removal until `release`."""

    def __init__(self, images: ImageStore, request: BuildRequest) -> None:
        self._images = images
        self._request = request
        self.platform = parse_platform(request.platform or f"linux/{machine.machine()}")
        self._owners: list[str] = []
        # Concurrent stages must not pull the same image twice.
        self._pulls: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._pulled: dict[tuple[str, str], Image] = {}

    async def find_or_pull(
        self, name: str, platform: Platform | None, output: BuildOutput
    ) -> Image:
        """Find a base image locally, else copy it from a manager, else pull it."""
        wanted = platform or (self.platform if self._request.platform else None)
        async with self._pulls[name]:
            image = self._find(name, wanted)
            known_as = name
            if image is None and (pinned := await self._copy_from_manager(name)):
                image, known_as = self._images.find(pinned), pinned
            if image is None or not _is_for(image, wanted or self._expected_of(image)):
                image = await self._pull(name, "" if wanted is None else str(wanted), output)
            else:
                await self._check_access(name, image)
                await self._images.trust.check(known_as)
                whose = "a build with grants" if caller_apps() else "an admin's build"
                await self._images.names.check_use(known_as, f"{whose} uses it")
        check_readable(image)
        self.keep(image)
        return image

    async def _check_access(self, name: str, image: Image | None) -> None:
        """Keep a user who is limited to apps from the images of other apps on this host."""
        if not caller_apps():
            return
        reference = parse_reference("image" if name.startswith(_ID) else name).tagged()
        if image is not None and origin_of(image, reference) is not Origin.REGISTRY:
            reference = replace(reference, digest=image.manifest_digest)
        auth = await self._login(reference)
        login = encode_auth(auth) if auth is not None and auth.has_credentials else ""
        await self._images.names.check_access(reference.familiar, login)

    async def _login(self, image: Reference) -> RegistryAuth | None:
        registry = image.domain
        if scope_in(caller_apps()):
            return decode_auth(await self._images.names.source_login(image.name))
        if self._request.credentials is not None:
            return await self._request.credentials(registry)
        return auth_for(registry, self._request.auths)

    async def _copy_from_manager(self, name: str) -> str:
        """Copy an image from a manager; return its name by digest, as a tag would go stale."""
        if self._request.pull:
            return ""
        others = self._images.other_hosts
        if (found := await others.describe(name)) is None:
            return ""
        pinned = replace(parse_reference(name).tagged(), digest=found.digest).full
        await others.copy(pinned)
        return pinned

    def _expected_of(self, image: Image) -> Platform | None:
        """Return the platform that an image must have when the client specifies none.

        A build for another platform may have moved the tag to that platform's image.
        """
        return self.platform if self._request.is_buildkit and image.is_in_registry else None

    def keep(self, image: Image) -> None:
        """Protect an image from removal until the build ends."""
        owner = new_hex_id()
        self._images.acquire(image.id, owner)
        self._owners.append(owner)

    async def release(self) -> None:
        """Allow the removal of the images again."""
        for owner in self._owners:
            await self._images.release(owner)

    def _find(self, name: str, wanted: Platform | None) -> Image | None:
        if self._request.pull and not name.startswith(_ID):
            key = (name, "" if wanted is None else str(wanted))
            return self._pulled.get(key) if self._request.is_buildkit else None
        try:
            return find_in_repository(self._images.find, name)
        except NotFound:
            return None

    def was_pulled(self, image: Image) -> bool:
        """Whether this build has pulled the image."""
        return image in self._pulled.values()

    async def _pull(self, name: str, platform: str, output: BuildOutput) -> Image:
        reference = parse_reference(name)
        if reference.digest is not None:  # a pull by digest may not need the registry
            await self._check_access(name, None)
        auth = await self._login(reference)
        pull = partial(self._images.pull, name, auth, platform or None, verify=False)
        image = await run_with_progress(pull, output.pull_progress)
        if platform:
            check_platform(image, name, parse_platform(platform))
        self._pulled[name, platform] = image
        return image


def _is_for(image: Image, wanted: Platform | None) -> bool:
    return wanted is None or fits(platform_of(image), wanted)
