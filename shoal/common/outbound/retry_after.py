"""The header `Retry-After`, for any HTTP client."""

from collections.abc import Mapping
from email.utils import parsedate_to_datetime


def retry_after_seconds(headers: Mapping[str, str]) -> float | None:
    """Return `Retry-After` in seconds. A date is compared with the server's own clock."""
    text = headers.get("Retry-After", "").strip()
    if text.isdecimal():
        return float(text)
    try:
        retry_at, now = (parsedate_to_datetime(date) for date in (text, headers["Date"]))
        return max(0.0, (retry_at - now).total_seconds())
    except KeyError, TypeError, ValueError:
        return None
