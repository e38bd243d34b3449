"""The stored records of review apps, and their names. Pure."""

import hashlib
import re
from datetime import datetime, timedelta

from shoal.model.objects import KeyedObject

DEFAULT_LIMIT = 5
LIFETIME = timedelta(days=14)
_NAME_LENGTH = 40
"""Leaves room for a service's name, both in a DNS label and in `APP_SERVICE`."""
_HASH_LENGTH = 6


class ReviewSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Where an app's review apps are served, and how many it may have; keyed by app name."""

    table = "review-settings"

    domain: str = ""
    limit: int = DEFAULT_LIMIT


class ReviewApp(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Marks an app as a review app, keyed by its own name.

    Attributes:
        app: the app of which it is a copy.
        name: the branch, or the name given to `--review`.
        expires: None while a git source owns it.
        is_ending: the leader removes it with its data, and this record last.
    """

    table = "review-app"

    app: str
    name: str
    expires: datetime | None = None
    is_ending: bool = False


def review_app_name(app: str, name: str) -> str:
    """Return the app name of a review app, which is also a DNS label.

    >>> review_app_name("shop", "feature/New_Cart")[:-6]
    'shop-feature-new-cart-'
    """
    digest = hashlib.sha256(f"{app}\0{name}".encode(errors="replace")).hexdigest()
    readable = re.sub(r"[^a-z0-9]+", "-", f"{app}-{name}".lower())
    return f"{readable[: _NAME_LENGTH - _HASH_LENGTH - 1].strip('-')}-{digest[:_HASH_LENGTH]}"
