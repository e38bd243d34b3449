"""The stored records that decide how much a repository's check downloads."""

from collections.abc import Mapping

from shoal.model.objects import KeyedObject

DEFAULT_LIMIT = 2 * 10**9


class VerificationLimit(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The bytes that checks read from each repository per day; keyed by `SCHEDULED`."""

    table = "verification-limit"
    daily_bytes: int


class RepositorySizes(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The bytes in each volume's repository at its last check; keyed by `SCHEDULED`."""

    table = "repository-sizes"
    by_volume: Mapping[str, int]
