"""Remembers what restic has read from a repository, to save another run of it.

A result is stored under a digest of the passphrase and of the files that it came from, so
nothing has to invalidate it. It stays in this process's memory.
"""


class Remembered[Result]:
    """The `limit` most recently used results, by digest."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._results: dict[bytes, Result] = {}

    def get(self, digest: bytes) -> Result | None:
        if (result := self._results.pop(digest, None)) is not None:
            self._results[digest] = result
        return result

    def add(self, digest: bytes, result: Result) -> None:
        self._results[digest] = result
        if len(self._results) > self._limit:
            del self._results[next(iter(self._results))]
