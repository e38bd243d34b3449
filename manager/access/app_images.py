"""Decides which images a user who is limited to apps may use, and which names they may set.

Nodes find an image by its name or digest alone, whoever built or pulled it. So such a user
may use an image only if their apps have made or used it, an admin has loaded it, or its
registry serves it to them.
"""

import re
from collections.abc import Iterator, Mapping
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from manager.access.ownership import image_apps, kept_specs, known_apps
from manager.agents.node_queries import AskAgent, read_answer
from manager.cluster_objects.operations import ClusterOperations
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.keyed_changes import edit
from manager.state.view import managers_in
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_apps
from shoal.model.access.image_names import NameChanges, images_of
from shoal.model.access.records import AppImages
from shoal.model.api.routes.shoal_routes import IMAGE_ALLOW
from shoal.model.apps.files.project_binds import is_uploaded
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Group
from shoal.model.errors import ClusterError, ErrorCode, NotFound, PermissionDenied, Unavailable
from shoal.model.formats.image_reference import (
    Reference,
    digest_in,
    parse_reference,
    without_digest,
)
from shoal.model.git.grants import scope_in
from shoal.model.ids import NodeID

_ID = re.compile(r"(sha256:)?[0-9a-f]{4,64}")
_KEPT_IMAGES = 300
_REMEMBERED_ANSWERS = 1000
_ANSWER_SECONDS = 30.0


class _Copy(msgspec.Struct, frozen=True, rename="pascal"):
    digest: str
    made_here: bool = True
    is_loaded: bool = False


class _Descriptor(msgspec.Struct, frozen=True):
    digest: str


class _Distribution(msgspec.Struct, frozen=True, rename="pascal"):
    descriptor: _Descriptor


def is_image_id(text: str) -> bool:
    """Whether a node may take the text for an image's ID, or for the start of one."""
    return _ID.fullmatch(text) is not None


class ImageRights:
    """Checks images for the current caller, who is limited to apps."""

    def __init__(self, operations: ClusterOperations, clock: Clock, ask: AskAgent) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._ask_agent = ask
        self._served: dict[tuple[tuple[str, ...], str], None] = {}

    async def check_use(self, image: str, login: str = "", *, only_here: bool = False) -> None:
        """Raise unless the caller may use the image; `login` is an `X-Registry-Auth` value.

        With `only_here`, the name means this host's image, whatever other managers have.
        """
        names, digests = self._own()
        if image in names or digest_in(image) in digests:
            return
        if is_image_id(image) or is_uploaded(image):
            raise _refusal(without_digest(image), "")
        reference = parse_reference(image).tagged()
        if made := [
            copy
            for copy in await self._copies(reference, only_here=only_here)
            if copy.made_here
        ]:
            apps = image_apps(reference.familiar_name, known_apps(self._view))
            is_shared = set(apps) <= set(caller_apps())
            if all(c.digest in digests or (c.is_loaded and is_shared) for c in made):
                return
            # By its tag, nodes would prefer it to the registry's. By digest, it may be pushed.
            if reference.digest is None or "/" not in reference.familiar_name:
                raise _refusal(replace(reference, digest=None).familiar, "")
        await self._check_registry(reference, login)

    def check_names(self, changes: NameChanges) -> None:
        """Raise unless the names to set are those of the caller's builds, and only theirs."""
        apps, known = caller_apps(), {*known_apps(self._view), *caller_apps()}
        for reference in map(parse_reference, changes.given):
            owners = image_apps(reference.familiar_name, known)
            is_used_by_others = any(
                image.name == reference.name
                for spec in kept_specs(self._view)
                if app_of(spec.labels) not in apps
                for image in images_of(spec)
            )
            if not owners or not set(owners) <= set(apps) or is_used_by_others:
                raise PermissionDenied(
                    f"you may not name an image {reference.familiar}: the name must be"
                    f" {apps[0].lower()}-SERVICE, and no other app's. Remove `image` and"
                    " `build.tags` from a service with `build`"
                )

    async def record(self, changes: NameChanges) -> None:
        """Remember that the caller's apps have made these images."""
        made = [name for name in changes.made if "@" in name]

        def decide() -> tuple[Group, None]:
            return Group(tuple(self._recording(made)), "images of an app"), None

        if made:
            await self._operations.writer.write(decide)

    def _recording(self, made: list[str]) -> Iterator[Change]:
        now, apps = self._clock.now(), caller_apps()
        for app in apps:
            stored = self._view.keyed(AppImages, app)
            known = stored.made if stored else ()
            new = [
                name
                for name in made
                if name not in known
                if app == scope_in(apps)
                or app in (image_apps(parse_reference(name).familiar_name, apps) or apps)
            ]
            if new:
                kept = (*known, *new)[-_KEPT_IMAGES:]
                yield from edit(self._view, AppImages, app, now, made=kept)

    def _own(self) -> tuple[set[str], set[str]]:
        """Return the names and the digests of the images of the caller's apps."""
        apps = caller_apps()
        specs = (spec for spec in kept_specs(self._view) if app_of(spec.labels) in apps)
        names = {name for spec in specs for name in image_names(spec)}
        for record in filter(None, (self._view.keyed(AppImages, app) for app in apps)):
            names.update(record.made)
        return names, {digest_in(name) for name in names} - {""}

    async def _copies(self, reference: Reference, *, only_here: bool) -> list[_Copy]:
        """Return the copies on ready managers, where images are built and kept."""
        path = f"{IMAGE_ALLOW.path()}?{urlencode({'image': reference.full})}"
        asked = [self._operations.me] if only_here else managers_in(self._view)
        nodes = filter(None, map(self._view.node, asked))
        copies = []
        for node in [node for node in nodes if counts_as_ready(self._view, node)]:
            try:
                copies.append(await self._ask(node.id, path, {}, _Copy))
            except NotFound:
                continue
            except ClusterError as error:
                raise Unavailable(
                    f"node {node.hostname} did not report whose image"
                    f" {replace(reference, digest=None).familiar} is: try again"
                ).with_code(ErrorCode.NODE_SILENT) from error
        return copies

    async def _check_registry(self, reference: Reference, login: str) -> None:
        key, name = (caller_apps(), reference.full), replace(reference, digest=None).familiar
        if key in self._served:
            return
        path = f"/distribution/{reference.familiar}/json?registry=1"
        headers = {"X-Registry-Auth": login}
        try:
            found = await self._ask(self._operations.me, path, headers, _Distribution)
        except ClusterError as error:
            reason = str(error).replace(reference.digest or "sha256:", "")
            raise _refusal(name, f" ({reason})") from error
        if reference.digest not in (None, found.descriptor.digest):
            raise _refusal(name, " (it sent another image)")
        pinned = replace(reference, digest=found.descriptor.digest).full
        self._served |= {key: None, (caller_apps(), pinned): None}
        while len(self._served) > _REMEMBERED_ANSWERS:
            del self._served[next(iter(self._served))]

    async def _ask[T](
        self, node: NodeID, path: str, headers: Mapping[str, str], kind: type[T]
    ) -> T:
        return await read_answer(self._ask_agent(node, path, headers), kind, _ANSWER_SECONDS)


def _refusal(image: str, reason: str) -> PermissionDenied:
    return PermissionDenied(
        f"image {image} is not one of your apps', and no registry serves it to you{reason}:"
        " build it, or log in to its registry"
    )
