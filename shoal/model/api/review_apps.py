"""The bodies of `/shoal/v1/apps/APP/reviews`.

    GET  /shoal/v1/apps/APP/reviews    a list of ReviewStatus
    POST /shoal/v1/apps/APP/reviews    ReviewRequest -> ReviewStatus; creates or extends one

A review app is deployed, shown and removed like any app, under the name in `ReviewStatus.app`.
"""

from datetime import datetime

from shoal.model.formats.json_names import FullJSON


class ReviewRequest(FullJSON, frozen=True, kw_only=True):
    """A review app to deploy. `domain` is stored for the app's later review apps."""

    name: str
    domain: str = ""
    dry_run: bool = False


class ReviewStatus(FullJSON, frozen=True, kw_only=True):
    """A review app.

    Attributes:
        name: the branch, or the name given to `--review`.
        app: its own app name.
        of: the app of which it is a copy.
        domain: the review domain; each of its domains is one label below it.
        urls: where the ingress serves it.
        expires: None if it lasts as long as its branch.
    """

    name: str
    app: str
    of: str
    domain: str = ""
    urls: tuple[str, ...] = ()
    expires: datetime | None = None
    is_ending: bool = False
