"""Pins an app's images to digests, so all nodes and rollbacks run the same image.

Managers have neither images nor registry settings, so the local agent is queried, as `docker
service create` does.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum, auto
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, read_answer
from manager.agents.tag_lookups import TagQueries, is_in_namespace_of, shows_private_image
from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.intents.kinds import StaleTag, TakenImages
from manager.apps.render.kept_images import KeptImages
from manager.apps.render.moved_tags import keeps_images, moved_tag_warnings
from manager.apps.render.platform_notices import (
    mismatch_notices,
    platform_notices,
    unknown_platform_notices,
)
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.source_grants import renewal_advice
from manager.state.view import View, managers_in
from shoal.common.aio.concurrent import run_by_key
from shoal.common.engine_http.response_parser import parse_error
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.routes.shoal_routes import IMAGE_ALLOW
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of, image_registry
from shoal.model.errors import (
    ClusterError,
    InvalidArgument,
    NotFound,
    is_temporary,
    temporary_code,
)
from shoal.model.formats.image_reference import Reference, parse_reference, without_digest
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.registry_auth import RegistryAuth, auth_for, encode_auth
from shoal.model.ids import NodeID
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Placement, Platform
from shoal.model.volumes.database_mounts import database_mounts

ANSWER_SECONDS = 30.0
_AT_ONCE = 8


class _Descriptor(msgspec.Struct, frozen=True):
    digest: str


class _Platform(msgspec.Struct, frozen=True):
    architecture: str = ""
    os: str = ""


class _Distribution(SwarmJSON, frozen=True):
    descriptor: _Descriptor
    platforms: tuple[_Platform, ...] = ()


class _Image(SwarmJSON, frozen=True):
    repo_digests: tuple[str, ...] | None = None


class _Pin(msgspec.Struct, frozen=True):
    """An image name with its digest, and its platforms if known.

    With a `lookup_error`, it is the cluster's copy, which may not be the tag's present image.
    """

    image: str
    platforms: tuple[Platform, ...] = ()
    lookup_error: str = ""


class _Move(Enum):
    """Where a tag has moved to."""

    SAME = auto()
    """To an index that lists the earlier image."""
    LOCAL = auto()
    """To an image that was built, loaded or tagged in the cluster."""
    OWN = auto()
    """To a private image, or to one in the namespace of the user's login."""
    PUBLIC = auto()
    """To any other image, also if the registry does not say whether it is private."""


class ImagePinner:
    """Resolves the image tags of one deploy request to digests.

    A digest in `taken` stands for its tag's present image.
    """

    def __init__(
        self,
        view: View,
        me: NodeID,
        ask: AskAgent,
        request: DeployRequest,
        source_login: Callable[[Reference], str],
        taken: TakenImages | None = None,
    ) -> None:
        self._taken = taken
        self._source_login = source_login
        self._view = view
        self._me = me
        self._ask_agent = ask
        self._request = request
        self._slots = asyncio.Semaphore(_AT_ONCE)
        self._built: set[str] = set()
        self._notices: list[str] = []
        self._refusals: list[str] = []
        self._app = self._code = ""
        self._asked_for: Collection[str] = ()
        self._keeps_images = False
        self._always_pulled: set[str] = set()
        self._moves: dict[str, _Move] = {}
        self._asking: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._stale: defaultdict[tuple[str, str], list[str]] = defaultdict(list)

    async def pinned(
        self, app: AppSpec, *, is_update: bool = False, asked_for: Collection[str] = ()
    ) -> AppSpec:
        """Return the app with its images pinned; raise if any image is missing.

        The services `asked_for` get their tags' present images, also in an app with data and
        if they were rolled back. An update decides by itself about those images.
        """
        kept = None if is_update else KeptImages(self._view, app.name, asked_for)
        self._app = app.name
        self._asked_for = asked_for
        # Match by image name: other services may use an image that one service builds.
        keys = {
            key.replace(".", "-") for key in (*self._request.images, *self._request.unbuilt)
        }
        specs = (service.spec for service in app.services.values())
        self._built = {image_of(spec) for spec in specs if short_name(spec) in keys}
        self._keeps_images = keeps_images(self._view, app.name)
        self._always_pulled = {
            _tag_or_text(image_of(service.spec))
            for service in app.services.values()
            if service.pull_policy == "always"
        }
        services = await run_by_key(
            (name, self._pinned(service, kept)) for name, service in app.services.items()
        )
        if self._refusals:
            raise InvalidArgument.listing(sorted(self._refusals)).with_code(self._code)
        self._notices += kept.notices() if kept else ()
        return replace(
            app,
            services=services,
            notices=(*app.notices, *sorted(self._notices)),
            warnings=(*app.warnings, *moved_tag_warnings(app.name, self.stale_tags())),
        )

    def stale_tags(self) -> tuple[StaleTag, ...]:
        """Return the tags that `pinned` has not followed, or could not look up."""
        return tuple(
            StaleTag(tag=tag, services=tuple(sorted(keys)), lookup_error=error)
            for (tag, error), keys in sorted(self._stale.items())
        )

    def built(self, app: AppSpec) -> frozenset[str]:
        """Return the services whose images the deploy builds, also for another service."""
        return frozenset(n for n, s in app.services.items() if image_of(s.spec) in self._built)

    def resolved_tags(self, app: AppSpec) -> frozenset[str]:
        """Return the services whose tags `pinned` has resolved."""
        return frozenset(
            name
            for name, service in app.services.items()
            if (image := image_of(service.spec)) not in self._built and "@" not in image
        )

    async def _pinned(self, service: AppService, kept: KeptImages | None) -> AppService:
        spec = service.spec
        try:
            reference = parse_reference(image_of(spec)).tagged()
            async with self._slots:
                pin = await self._taken_pin(service, reference) or await self._pin(
                    service, reference
                )
                if kept and reference.digest is None and image_of(spec) not in self._built:
                    pin = await self._unless_kept(service, reference, pin, kept)
        except ClusterError as error:
            self._refusals.append(
                f"service {short_name(spec)}: image {image_of(spec)}: {error}"
            )
            self._code = temporary_code(error) or self._code
            return service
        pinned, is_built = _with_pin(spec, pin), image_of(spec) in self._built
        self._notices += mismatch_notices(spec, pin.platforms)
        self._notices += platform_notices(self._view, spec, pinned, is_built=is_built)
        awaits_build = is_built and bool(self._request.unbuilt)
        return replace(service, spec=pinned, awaits_build=awaits_build)

    async def _taken_pin(self, service: AppService, tag: Reference) -> _Pin | None:
        """Return the other app's image for the tag. A running database must be asked for."""
        spec, taken = service.spec, self._taken
        if taken is None or (digest := taken.digests.get(image_of(spec))) is None:
            return None
        if image_of(spec) in self._built:
            try:
                return await self._describe(replace(tag, digest=digest))
            except ClusterError as error:
                raise NotFound(
                    f"no node that responds has the image of {taken.source.description}. Start"
                    f" the nodes that are down, or deploy {taken.source.app} again ({error})"
                ) from error
        present, running = self._view.service_named(spec.name), self._running(spec, tag)
        is_asked_for = self._request.pull or spec.name in self._asked_for
        if present and running and database_mounts(present.spec) and not is_asked_for:
            return running
        return await self._pin(service, replace(tag, digest=digest))

    async def _pin(self, service: AppService, reference: Reference) -> _Pin:
        name, policy = short_name(service.spec), service.pull_policy
        running, as_named = self._running(service.spec, reference), _Pin(reference.familiar)
        if image_of(service.spec) in self._built:
            if not self._request.unbuilt:
                return await self._describe(reference)
            if running is not None:
                self._notices.append(f"service {name} restarts if its build gives a new image")
            return running or as_named
        if reference.digest is not None:
            # A service that runs the digest keeps its platforms: a change would restart it.
            return running or await self._with_platforms(service, as_named)
        if policy in ("missing", "never"):
            found = await self._on_hosts(reference, running) or running
            if found is not None:
                return found if found is running else await self._with_platforms(service, found)
            if policy == "never":
                return as_named
        try:
            return await self._describe(reference)
        except ClusterError as error:
            found = await self._on_hosts(reference, running) or running
            if found is None or policy == "always":
                raise
            self._notices.append(
                f"service {name} uses the cluster's copy of {reference.familiar}, because"
                f" the registry lookup failed: {error}"
            )
            return replace(found, lookup_error=str(error))

    async def _unless_kept(
        self, service: AppService, tag: Reference, pin: _Pin, kept: KeptImages
    ) -> _Pin:
        """Return the tag's image `pin`, or the earlier one that the service keeps."""
        if pin.lookup_error and not service.pull_policy:
            self._stale[tag.familiar, pin.lookup_error].append(short_name(service.spec))
        image = kept.choose(service, pin.image)
        if image == pin.image and self._may_keep(service, tag):
            earlier = kept.earlier(service, pin.image)
            if earlier and (pin.lookup_error or not await self._follows(service, tag, earlier)):
                image = earlier
        return pin if image == pin.image else await self._pin(service, parse_reference(image))

    def _may_keep(self, service: AppService, tag: Reference) -> bool:
        """Services with one tag move together, or a migration would run without its code."""
        is_pulled = self._request.pull or tag.familiar in self._always_pulled
        policy = service.pull_policy
        return self._keeps_images and (policy == "missing" or not (policy or is_pulled))

    async def _follows(self, service: AppService, tag: Reference, earlier: str) -> bool:
        """Whether a service of an app with data leaves `earlier` for the tag's new image."""
        async with self._asking[earlier]:  # one answer for all services, and one request
            if earlier not in self._moves:
                self._moves[earlier] = await self._move(tag, earlier)
        move = self._moves[earlier]
        if service.pull_policy == "missing":
            return move is _Move.LOCAL
        if move is _Move.PUBLIC:
            self._stale[tag.familiar, ""].append(short_name(service.spec))
        return move in (_Move.LOCAL, _Move.OWN)

    async def _move(self, tag: Reference, earlier: str) -> _Move:
        try:
            found = await TagQueries(self._ask_agent, self._me).present_to_anyone(earlier)
        except ClusterError as error:
            return _Move.OWN if shows_private_image(error, tag) else _Move.PUBLIC
        if found.is_local:
            return _Move.LOCAL
        if not (found.has_moved or earlier.endswith(found.digest)):  # else answers disagree
            return _Move.SAME
        return _Move.OWN if is_in_namespace_of(self._login(tag), tag) else _Move.PUBLIC

    def _login(self, reference: Reference) -> str:
        sent = _header(reference.domain, self._request.credentials)
        return sent or self._source_login(reference)

    async def _with_platforms(self, service: AppService, pin: _Pin) -> _Pin:
        """Look up the platforms of a known digest. The deploy does not depend on that."""
        if pin.platforms or service.pull_policy == "never":
            return pin
        try:
            found = await self._describe(parse_reference(pin.image))
        except ClusterError as error:
            self._notices += unknown_platform_notices(self._view, service.spec, str(error))
            return pin
        return replace(pin, platforms=found.platforms)

    def _running(self, spec: ServiceSpec, reference: Reference) -> _Pin | None:
        """Return the service's current pinned image, if its name is `reference`."""
        present = self._view.service_named(spec.name)
        image = image_of(present.spec) if present is not None else ""
        if present is None or reference.familiar not in (image, without_digest(image)):
            return None
        return _Pin(image, (present.spec.task_template.placement or Placement()).platforms)

    async def _on_hosts(self, reference: Reference, running: _Pin | None) -> _Pin | None:
        """Find the image on a manager. The running image wins over a pulled copy."""
        pulled: list[Reference] = []
        for host in dict.fromkeys((self._me, *managers_in(self._view))):
            node = self._view.node(host)
            if node is None or not counts_as_ready(self._view, node):
                continue
            try:
                image = await self._ask(host, f"/images/{reference.familiar}/json", {}, _Image)
                if await self._is_own_name(host, reference):  # this agent finds the newest
                    return await self._describe(reference)
            except ClusterError:
                continue  # the next host may have it
            names = map(parse_reference, image.repo_digests or ())
            pulled += [name for name in names if name.name == reference.name]
            if pulled and host == self._me:
                break
        if not pulled:
            return None
        return running or _Pin(replace(reference, digest=pulled[0].digest).familiar)

    async def _is_own_name(self, host: NodeID, reference: Reference) -> bool:
        """Whether a node has the image under this name from a build, load or tag."""
        path = f"{IMAGE_ALLOW.path()}?{urlencode({'image': reference.full})}"
        try:
            await self._ask(host, path, {}, dict)
        except NotFound:
            return False
        return True

    async def _describe(self, reference: Reference) -> _Pin:
        path = f"/distribution/{reference.familiar}/json"
        sent = _header(reference.domain, self._request.credentials)
        headers = {"X-Registry-Auth": self._login(reference)}
        try:
            found = await self._ask(self._me, path, headers, _Distribution)
        except NotFound as error:
            if sent or is_temporary(error):
                raise
            advice = renewal_advice(self._view, self._app, reference.name)
            raise NotFound(f"{error}{advice}").with_code(error.code) from error
        platforms = _placement_platforms(found.platforms)
        return _Pin(replace(reference, digest=found.descriptor.digest).familiar, platforms)

    async def _ask[T](
        self, host: NodeID, path: str, headers: Mapping[str, str], kind: type[T]
    ) -> T:
        request = self._ask_agent(host, path, headers)
        return await read_answer(request, kind, ANSWER_SECONDS, _not_found)


def _tag_or_text(image: str) -> str:
    """Return one spelling of a name. An invalid one is refused when it is pinned."""
    try:
        return parse_reference(image).tagged().familiar
    except InvalidArgument:
        return image


def _not_found(status: int, body: bytes) -> NotFound:
    refusal = parse_error(status, body)
    return NotFound(refusal.message).with_code(refusal.code)


def credentials_of(app: AppSpec, logins: Mapping[str, RegistryAuth]) -> dict[str, str]:
    """Return for each service the user's login for the registry of its image."""
    return {
        name: _header(image_registry(service.spec), logins)
        for name, service in app.services.items()
    }


def _header(registry: str, logins: Mapping[str, RegistryAuth]) -> str:
    auth = auth_for(registry, logins)
    return encode_auth(auth) if auth is not None and auth.has_credentials else ""


def _placement_platforms(found: Sequence[_Platform]) -> tuple[Platform, ...]:
    """Convert an image's platforms like Docker's client, which leaves 32-bit ARM unnamed."""
    platforms = tuple(
        Platform(
            architecture="" if entry.architecture == "arm" else entry.architecture, os=entry.os
        )
        for entry in found
    )
    if {entry.architecture for entry in found if entry.os == "linux"} == {"arm"}:
        return (*platforms, Platform(architecture="arm64", os="linux"))  # else it allows all
    return platforms


def _with_pin(spec: ServiceSpec, pin: _Pin) -> ServiceSpec:
    template = spec.task_template
    if template.container_spec is not None:
        container = replace(template.container_spec, image=pin.image)
        template = replace(template, container_spec=container)
    placement = template.placement or Placement()
    if pin.platforms and not placement.platforms:
        template = replace(template, placement=replace(placement, platforms=pin.platforms))
    return replace(spec, task_template=template)
