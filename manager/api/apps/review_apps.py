"""`/shoal/v1/apps/APP/reviews`: HTTP handlers over `manager.automation.review_apps`."""

from aiohttp import web

from manager.api.backend import Backend
from manager.apps.api_views.app import review_status
from manager.automation.review_apps.requests import claim_review
from manager.automation.review_apps.rights import has_reviews_of
from manager.state.view import reviews_of
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_apps, caller_sees
from shoal.common.engine_http.router import handles
from shoal.model.api.apps.review_apps import ReviewRequest
from shoal.model.api.routes import git_routes
from shoal.model.errors import PermissionDenied


class ReviewHandlers:
    """The handlers of review apps."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    @handles(git_routes.REVIEW_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        view = (await self._backend.read(call)).memory
        app = call.parts["app"]
        reviews = [review for review in reviews_of(view, app) if caller_sees(review.own_name)]
        if not (reviews or has_reviews_of(caller_apps(), app)):
            raise PermissionDenied(
                f"you may not use app {app}: you are limited to {', '.join(caller_apps())}"
            )
        return call.json([review_status(view, review) for review in reviews])

    @handles(git_routes.REVIEW_CLAIM)
    async def claim(self, call: Call) -> web.StreamResponse:
        backend = self._backend
        request = await call.body(ReviewRequest)
        operations = backend.operations
        return call.json(
            await claim_review(operations, call.parts["app"], request, backend.clock.now())
        )
