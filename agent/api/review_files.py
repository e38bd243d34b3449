"""Deletes what a removed review app has built on this host, and the copies of its images."""

from aiohttp import web

from agent.api.build.routes import Builds
from agent.image_cleanup.removal import ImageRemoval
from agent.images.image import Image
from agent.images.store import ImageStore
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.review_apps import ReviewFiles
from shoal.model.api.routes import git_routes
from shoal.model.errors import Conflict


class ReviewFileHandlers:
    """Answers the leader."""

    def __init__(self, images: ImageStore, removal: ImageRemoval, builds: Builds) -> None:
        self._images = images
        self._removal = removal
        self._builds = builds

    @handles(git_routes.REVIEW_FILES_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        app = call.parts["app"]
        digests = (await call.body(ReviewFiles)).digests

        def is_own(image: Image) -> bool:
            is_made = image.manifest_digest in digests or (
                image.built_at and image.by_app == app
            )
            return bool(is_made) and all(tag.startswith(f"{app}-") for tag in image.repo_tags)

        await self._builds.forget(app)
        # The steps of a failed build are removed from the last to the first.
        while left := [
            i for i in self._images.list() if is_own(i) and not self._images.has_children(i)
        ]:
            before = len(self._images.list())
            await self._removal.remove_unused(left[0])
            if len(self._images.list()) >= before:
                raise Conflict(f"image {left[0].id} of {app} is still in use")
        return call.empty(204)
