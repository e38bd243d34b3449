"""The bodies of `/shoal/v1/apps/APP/reviews`.

    GET  /shoal/v1/apps/APP/reviews    a list of ReviewStatus
    POST /shoal/v1/apps/APP/reviews    ReviewRequest -> ReviewClaim; creates or extends one

A review app is deployed, shown and removed like any app, under the name in `ReviewStatus.app`.
The variables and secrets that they share are the settings of the app `APP:review`.
"""

from datetime import datetime

from msgspec import field

from shoal.model.api.apps.settings import SettingsList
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


class ReviewClaim(ReviewStatus, frozen=True, kw_only=True):
    """What a client needs to deploy a review app.

    Attributes:
        is_new: it did not exist before this request.
        settings: of a dry run: the variables and secrets that it would have.
        domains: by service, those that commands have given to the app of which it is a copy.
    """

    is_new: bool = False
    settings: SettingsList | None = None
    domains: dict[str, str] = field(default_factory=dict)


class ReviewFiles(FullJSON, frozen=True, kw_only=True):
    """The manifests of a removed review app's images, of which any node may have a copy."""

    digests: tuple[str, ...] = ()
