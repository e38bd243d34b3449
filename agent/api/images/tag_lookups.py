"""Handles a manager's questions about tags, for `shoal outdated` and `shoal update`."""

from aiohttp import web
from msgspec.structs import replace

from agent.api.images.pull_and_push import parse_auth
from agent.images.sharing import describe_in_cluster
from agent.images.store import ImageStore
from agent.images.tag_lookups import TagLookups
from shoal.common.clock import Clock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.node_checks.tag_lookups import PresentTag
from shoal.model.api.routes import shoal_routes
from shoal.model.formats.image_reference import parse_reference


class TagHandlers:
    """Handlers that use this host's registry settings and the login in `X-Registry-Auth`."""

    def __init__(self, store: ImageStore, clock: Clock) -> None:
        self._store = store
        self._lookups = TagLookups(store.registries, clock)

    @handles(shoal_routes.TAG_DIGEST)
    async def digest(self, call: Call) -> web.StreamResponse:
        """Resolve the tag of `image`. As in a deploy, the cluster's own image comes first."""
        image = parse_reference(call.text("image"))
        if own := await describe_in_cluster(self._store, replace(image, digest=None).familiar):
            has_moved = own.digest != image.digest
            return call.json(PresentTag(digest=own.digest, has_moved=has_moved, is_local=True))
        if call.flag("anonymous"):
            return call.json(await self._lookups.present_to_anyone(image))
        auth = parse_auth(call.request.headers.get("X-Registry-Auth", ""))
        return call.json(await self._lookups.present(image, auth))

    @handles(shoal_routes.TAG_VERSIONS)
    async def versions(self, call: Call) -> web.StreamResponse:
        """Find newer versions of the `tags` of a `repository`; `fresh` skips the cache."""
        name, tags = parse_reference(call.text("repository")), call.text("tags").split(",")
        auth = parse_auth(call.request.headers.get("X-Registry-Auth", ""))
        return call.json(await self._lookups.newer(name, tags, auth, fresh=call.flag("fresh")))
