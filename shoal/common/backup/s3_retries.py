"""Which S3 errors are temporary, and how long to retry a request. Pure."""

from collections.abc import Iterator

from msgspec import Struct

from shoal.common.aio.backoff import Backoff

_TEMPORARY_CODES = frozenset(
    {
        # the upload was interrupted or corrupted
        *("RequestTimeout", "IncompleteBody", "BadDigest"),
        *("InternalError", "ServiceUnavailable", "SlowDown", "OperationAborted"),
    }
)
_TIMEOUT, _RATE_LIMIT, _SERVER_ERROR = 408, 429, 500
_NOT_IMPLEMENTED, _STORAGE_FULL = 501, 507


def is_temporary(status: int, code: str) -> bool:
    """Whether a retry can help after this HTTP status and S3 error code."""
    if code in _TEMPORARY_CODES or status in (_TIMEOUT, _RATE_LIMIT):
        return True
    return status >= _SERVER_ERROR and status not in (_NOT_IMPLEMENTED, _STORAGE_FULL)


def is_full(method: str, status: int, code: str) -> bool:
    """Whether a refusal may mean that the bucket has no room.

    S3 has no code for that, and some providers deny an upload that exceeds a storage cap.
    """
    is_denied_upload = method in ("PUT", "POST") and code == "AccessDenied"
    names_room = any(word in code.lower() for word in ("quota", "storagefull", "capexceeded"))
    return status == _STORAGE_FULL or is_denied_upload or names_room


class RetryPolicy(Struct, frozen=True, kw_only=True):
    """The delays between retries of one request.

    Attributes:
        seconds: keep retrying until the delays add up to this.
        first_contact_seconds: a shorter limit if the server has never responded, since the
            endpoint is then probably wrong.
    """

    backoff: Backoff = Backoff(first=0.25, cap=10.0)
    seconds: float = 120.0
    first_contact_seconds: float = 7.0

    def delays(self, *, has_answered: bool) -> Iterator[float]:
        left = self.seconds if has_answered else min(self.seconds, self.first_contact_seconds)
        for delay in self.backoff.without_jitter():
            if left <= 0:
                return
            yield delay
            left -= delay
