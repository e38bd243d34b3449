"""`docker search`: finds repositories on Docker Hub or another registry with an index.

The index API is older than the distribution API, and few other registries have it.
"""

from urllib.parse import urlencode

import msgspec

from agent.images.registry.connection import Connection, Request, open_session
from agent.images.registry.endpoints import RegistrySettings, direct_endpoints
from agent.images.registry.errors import RegistryError
from agent.images.registry.tokens import basic_header
from shoal.common.outbound.http_client import read_small_body
from shoal.model.errors import InvalidArgument, NotFound, Unavailable
from shoal.model.formats.image_reference import DEFAULT_DOMAIN
from shoal.model.formats.json_names import fold_keys
from shoal.model.formats.registry_auth import RegistryAuth

_HUB = "index.docker.io"
_DEFAULT_LIMIT = 25
_MAX_LIMIT = 100
_MAX_RESPONSE_SIZE = 8 << 20


class SearchResult(msgspec.Struct, frozen=True, kw_only=True):
    """A repository that matches."""

    name: str
    description: str = ""
    star_count: int = 0
    is_official: bool = False
    is_automated: bool = False


class _Results(msgspec.Struct, frozen=True):
    results: tuple[SearchResult, ...] = ()


def split_term(term: str) -> tuple[str, str]:
    """Split a term into the registry, by default Docker Hub, and the words to search for."""
    if "://" in term:
        raise InvalidArgument(
            f"invalid repository name: repository name ({term}) should not have a scheme",
            field="term",
        )
    first, slash, rest = term.partition("/")
    if slash and ("." in first or ":" in first or first == "localhost"):
        return first, rest
    return DEFAULT_DOMAIN, term.removeprefix("library/")


async def search(
    term: str, limit: int, auth: RegistryAuth | None, settings: RegistrySettings
) -> tuple[SearchResult, ...]:
    """Return the matching repositories, best first."""
    if not 0 <= limit <= _MAX_LIMIT:
        raise InvalidArgument(f"limit {limit} is outside the range of [1, {_MAX_LIMIT}]")
    domain, words = split_term(term)
    endpoints = await direct_endpoints(_HUB if domain == DEFAULT_DOMAIN else domain, settings)
    request = Request(
        path=f"/v1/search?{urlencode({'q': words, 'n': limit or _DEFAULT_LIMIT})}",
        headers={"Authorization": basic_header(auth)} if auth is not None else {},
    )
    try:
        async with (
            open_session() as session,
            Connection(session, endpoints, settings).ask(request) as response,
        ):
            content = await read_small_body(response, _MAX_RESPONSE_SIZE)
        found = fold_keys(msgspec.json.decode(content), _Results)
        return msgspec.convert(found, _Results).results
    except RegistryError as error:
        raise NotFound(
            f"Unexpected status code {error.status}: {domain} has no index to search"
        ) from error
    except (Unavailable, msgspec.DecodeError) as error:
        raise Unavailable(f"registry {domain} cannot be searched: {error}") from error
