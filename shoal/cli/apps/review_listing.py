"""Finds and describes review apps."""

from shoal.cli.client.api import Client
from shoal.cli.client.newer_routes import get_if_served
from shoal.model.api.apps.review_apps import ReviewStatus
from shoal.model.api.routes.git_routes import REVIEW_LIST
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import utc_text


async def list_reviews(client: Client, app: str) -> list[ReviewStatus]:
    """Return an app's review apps; raise if the manager is too old to have any."""
    found = await get_if_served(client, REVIEW_LIST.path(app=app), list[ReviewStatus])
    if found is None:
        raise FailedPrecondition(
            f"the manager at {client.url} is too old for review apps: upgrade it with"
            " `shoal cluster upgrade`"
        )
    return found


def lifetime(review: ReviewStatus) -> str:
    if review.is_ending:
        return "is being removed"
    if review.expires is None:
        return "lasts as long as its branch"
    return f"expires {utc_text(review.expires)}"
