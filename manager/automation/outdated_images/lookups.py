"""Looks up many images with as few requests as possible."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from manager.agents.tag_lookups import TagQueries
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import monotonic
from shoal.model.api.node_checks.tag_lookups import NewerTags
from shoal.model.apps.image_checks import CheckResult, FurtherTags
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.version_tags import is_version

AT_ONCE = 4
"""Lookups at one registry. After as many failures in a row, the check gives it up,
so that a silent registry does not cost a timeout for each image."""
CHECK_SECONDS = 240.0
"""Browsers give a request up after 5 minutes."""
_LATE = f"its registry is too slow: a check may take {CHECK_SECONDS:g} s"
_LOCAL = "it was built, loaded or tagged in the cluster"
_UNPINNED = "the service has no pinned digest to compare: deploy or update the app"
_UNLISTED = "the registry's list of tags is incomplete: it lacks the service's own tag"


class Lookup(NamedTuple):
    """An image with a tag, and its `X-Registry-Auth`. Only equal logins share a result."""

    image: str
    login: str


async def look_up(
    queries: TagQueries, wanted: Iterable[Lookup], *, fresh: bool
) -> dict[Lookup, CheckResult]:
    """Return a result for each lookup; that of a failed one has an `error`."""
    registries = defaultdict[str, _Registry](lambda: _Registry(queries, fresh=fresh))
    groups = defaultdict[tuple[str, str, str], list[Lookup]](list)
    for lookup in dict.fromkeys(wanted):
        reference = parse_reference(lookup.image)
        groups[reference.domain, reference.name, lookup.login].append(lookup)
    results = await run_all(
        registries[domain].check(name, lookups) for (domain, name, _), lookups in groups.items()
    )
    return {lookup: check for result in results for lookup, check in result.items()}


def _with_newer(check: CheckResult, newer: NewerTags) -> CheckResult:
    return replace(
        check,
        in_major=newer.in_major,
        newest=newer.newest,
        listed_at=newer.listed_at,
        further=FurtherTags(
            in_next_major=newer.in_next_major, other_variant=newer.other_variant
        ),
    )


class _Registry:
    """The lookups of one check at one registry."""

    def __init__(self, queries: TagQueries, *, fresh: bool) -> None:
        self._queries = queries
        self._fresh = fresh
        self._slots = asyncio.Semaphore(AT_ONCE)
        self._deadline = monotonic() + CHECK_SECONDS
        self._outages = 0

    async def check(
        self, repository: str, lookups: Sequence[Lookup]
    ) -> dict[Lookup, CheckResult]:
        """Check images of one repository, which have the same login."""
        found = {lookup: await self._digest(lookup) for lookup in lookups}
        tags = {
            lookup: tag
            for lookup, check in found.items()
            if check.present and is_version(tag := parse_reference(lookup.image).tag or "")
        }
        if not tags:
            return found
        names, login, failure = sorted(set(tags.values())), lookups[0].login, _UNLISTED
        try:
            listed = await self._ask(
                partial(self._queries.newer, repository, names, login, fresh=self._fresh)
            )
        except ClusterError as error:
            listed, failure = {}, f"cannot list newer versions: {error}"
        for lookup, tag in tags.items():
            check, newer = found[lookup], listed.get(tag)
            found[lookup] = (
                _with_newer(check, newer) if newer else replace(check, error=failure)
            )
        return found

    async def _digest(self, lookup: Lookup) -> CheckResult:
        check = CheckResult(image=lookup.image)
        try:
            tag = await self._ask(partial(self._queries.present, *lookup))
        except ClusterError as error:
            return replace(check, error=str(error))
        if tag.is_local:
            return replace(check, is_skipped=True, note=_LOCAL)
        if "@" not in lookup.image:
            return replace(check, present=tag.digest, error=_UNPINNED)
        return replace(check, present=tag.digest, has_moved=tag.has_moved)

    async def _ask[T](self, request: Callable[[], Awaitable[T]]) -> T:
        async with self._slots:
            if self._outages >= AT_ONCE:
                raise Unavailable(f"not asked: its registry failed {AT_ONCE} lookups in a row")
            if monotonic() >= self._deadline:
                raise Unavailable(_LATE)
            try:
                async with asyncio.timeout_at(self._deadline):
                    answer = await request()
            except TimeoutError as error:
                raise Unavailable(_LATE) from error
            except Unavailable:
                self._outages += 1
                raise
            self._outages = 0
            return answer
