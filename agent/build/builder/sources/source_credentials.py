"""Credentials for remote sources and contexts, from client secrets named after a server.

They are sent only to that server, in the Authorization header, and never stored. As in
BuildKit, GIT_AUTH_TOKEN without a server name applies to every Git server of a build.
"""

from base64 import b64encode
from collections.abc import Sequence
from urllib.parse import urlsplit

from agent.build.builder.build_client import BuildClient
from shoal.model.errors import InvalidArgument, NotFound

_HEADER, _BEARER, _BASIC = "{}", "Bearer {}", "Basic {}"


async def http_authorization(client: BuildClient, url: str) -> str:
    """Return the Authorization header for a URL; empty if the client has no secret for it."""
    host = urlsplit(url).hostname or ""
    names = ((f"HTTP_AUTH_HEADER_{host}", _HEADER), (f"HTTP_AUTH_TOKEN_{host}", _BEARER))
    return await _first_secret(client, names)


async def git_authorization(client: BuildClient, address: str) -> str:
    """Return the Authorization header for a Git repository; empty without a secret."""
    if not address.startswith(("http://", "https://")):
        return ""
    host = urlsplit(address).netloc.rpartition("@")[2]
    names = (
        (f"GIT_AUTH_HEADER.{host}", _HEADER),
        (f"GIT_AUTH_TOKEN.{host}", _BASIC),
        ("GIT_AUTH_HEADER", _HEADER),
        ("GIT_AUTH_TOKEN", _BASIC),
    )
    return await _first_secret(client, names)


async def _first_secret(client: BuildClient, names: Sequence[tuple[str, str]]) -> str:
    """Return the first secret that the client has, formatted as a header value."""
    for name, form in names:
        try:
            value = (await client.secret(name)).strip()
        except NotFound:
            continue
        if form == _BASIC:
            value = b64encode(b"x-access-token:" + value)
        if not value.isascii() or not value.decode("latin-1").isprintable():
            raise InvalidArgument(f"the secret {name} cannot be sent in a header")
        return form.format(value.decode())
    return ""
