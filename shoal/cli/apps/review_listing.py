"""Describes review apps."""

from shoal.model.api.apps.review_apps import ReviewStatus
from shoal.model.formats.wording import utc_text


def lifetime(review: ReviewStatus) -> str:
    if review.is_ending:
        return "is being removed"
    if review.expires is None:
        return "lasts as long as its branch"
    return f"expires {utc_text(review.expires)}"
