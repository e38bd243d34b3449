"""The HTTP session that every hosted provider's library gets instead of its own.

It has a time limit, follows rate limits, and puts the provider's own words into errors.
"""

from collections import deque
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any, override

import requests

from manager.ingress.dns.providers.client import REQUEST_SECONDS
from manager.ingress.dns.providers.timer import Timer
from manager.ingress.dns.zone_jobs import ProviderUnavailable
from shoal.common.outbound.retry_after import retry_after_seconds

_TRIES = 3
_RETRY_SECONDS = 2.0
_MINUTE = 60.0
_LONGEST_RETRY_AFTER = 24 * 3600.0  # no provider's limit has a longer period


class ApiRefused(Exception):
    """A response with a status from 400 to 499, other than a rate limit."""

    def __init__(self, response: requests.Response) -> None:
        super().__init__(_described(response))
        self.status = response.status_code


class ApiSession(requests.Session):
    """Sends at most `per_minute` requests in a minute, if that is set.

    A wait of up to a minute is spent here. A longer one is left to the controller.
    """

    def __init__(self, timer: Timer, per_minute: int = 0) -> None:
        super().__init__()
        self._timer = timer
        self._answered_at: deque[float] = deque(maxlen=per_minute)

    @override
    def request(self, method: str, url: Any, *args: Any, **kwargs: Any) -> requests.Response:
        """Return a successful response; raises `ApiRefused` or `ProviderUnavailable`."""
        kwargs["timeout"], tries = REQUEST_SECONDS, 0
        while True:
            self._keep_pace()
            response = super().request(method, url, *args, **kwargs)
            self._answered_at.append(self._timer.now())
            self._timer.report_progress()
            if response.ok:
                return response
            is_throttled = response.status_code == HTTPStatus.TOO_MANY_REQUESTS
            if not is_throttled and response.status_code < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise ApiRefused(response)
            tries += 1
            asked = min(retry_after_seconds(response.headers) or 0.0, _LONGEST_RETRY_AFTER)
            # After a server's error, a write may have been made.
            if tries == _TRIES or asked > _MINUTE or not (is_throttled or method == "GET"):
                wait = asked or (_MINUTE if is_throttled else 0.0)
                raise ProviderUnavailable(_described(response), wait)
            self._timer.sleep(asked or _RETRY_SECONDS)

    def _keep_pace(self) -> None:
        if self._answered_at and len(self._answered_at) == self._answered_at.maxlen:
            self._timer.sleep(max(0.0, self._answered_at[0] + _MINUTE - self._timer.now()))


def _described(response: requests.Response) -> str:
    try:
        texts = list(dict.fromkeys(_texts(response.json())))
    except ValueError:
        texts = []
    return f"status {response.status_code}: {': '.join(texts) or response.reason}"


def _texts(document: object) -> Iterator[str]:
    """Yield the strings of an error. Each provider nests its causes differently."""
    match document:
        case str() if document:
            yield document
        case dict():
            yield from _texts(list(document.values()))
        case list():
            for item in document:
                yield from _texts(item)
        case _:
            pass
