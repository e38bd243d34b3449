"""Answers a registry's `WWW-Authenticate` challenge with basic credentials or a bearer token.

For `Bearer`, it requests a token from the server that the challenge names: with name and
password, with the identity token of an earlier login, or anonymously.
"""

import base64
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence

import aiohttp
import msgspec
from yarl import URL

from agent.images.registry.errors import RegistryError
from shoal.common.outbound.http_client import read_small_body
from shoal.common.outbound.retry_after import retry_after_seconds
from shoal.model.formats.registry_auth import RegistryAuth

_PARAMETER = re.compile(r'\b(\w+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,]+))')
_CLIENT_ID = "docker"
_ANSWER_LIMIT = 1 << 20
_OK, _UNAUTHORIZED = 200, 401

Send = Callable[..., Awaitable[aiohttp.ClientResponse]]
"""Sends a request: method, URL, `headers` and `body` as in `connection.Request`."""


class Token(msgspec.Struct, frozen=True, kw_only=True):
    """Credentials that the registry accepts.

    Attributes:
        header: for `Authorization`.
        refresh: an identity token that the client may keep instead of the password.
    """

    header: str
    refresh: str = ""


class _TokenResponse(msgspec.Struct, frozen=True, kw_only=True):
    token: str | None = None
    access_token: str | None = None
    refresh_token: str | None = None


async def answer_challenge(
    challenges: Sequence[str], auth: RegistryAuth | None, scope: str, send: Send
) -> Token | None:
    """Return the credentials to send; None if there are none for this challenge.

    An empty `scope` means a login, which may get an identity token.

    Raises:
        RegistryError: the token server refuses.
    """
    schemes = dict(map(_parse_challenge, challenges))
    if "bearer" in schemes:
        return await _request_token(schemes["bearer"], auth, scope, send)
    if "basic" in schemes and auth is not None and auth.username:
        return Token(header=basic_header(auth))
    return None


async def _request_token(
    challenge: Mapping[str, str], auth: RegistryAuth | None, scope: str, send: Send
) -> Token:
    realm = URL(challenge.get("realm", ""))
    if realm.scheme not in ("http", "https"):
        reason = f"its token server {str(realm)!r} is not a URL"
        raise RegistryError(_UNAUTHORIZED, reason.encode())
    scopes = _scopes(scope, challenge.get("scope", ""))
    query = {"service": challenge.get("service", ""), "scope": " ".join(scopes)}
    query = {name: value for name, value in query.items() if value}
    if auth is not None and auth.identity_token:
        form = {"grant_type": "refresh_token", "refresh_token": auth.identity_token}
        form |= {**query, "client_id": _CLIENT_ID}
        response = await send("POST", realm, body=lambda: form)
    else:
        headers = {}
        if auth is not None and auth.username:
            headers["Authorization"] = basic_header(auth)
            query["account"] = auth.username
        if auth is not None and not scope:
            query |= {"offline_token": "true", "client_id": _CLIENT_ID}
        url = realm.update_query({**query, "scope": scopes} if scopes else query)
        response = await send("GET", url, headers=headers)
    try:
        body = await read_small_body(response, _ANSWER_LIMIT)
    finally:
        response.release()
    if response.status != _OK:
        is_wrong = response.status == _UNAUTHORIZED and auth is not None
        raise RegistryError(
            response.status,
            body,
            retry_after=retry_after_seconds(response.headers),
            is_login_wrong=is_wrong,
            is_from_token_service=True,
        )
    try:
        found = msgspec.json.decode(body, type=_TokenResponse)
    except msgspec.MsgspecError as error:
        reason = f"{realm} returned no token: {error}"
        raise RegistryError(response.status, reason.encode()) from error
    token = found.access_token or found.token
    if not token:
        raise RegistryError(response.status, f"{realm} returned no token".encode())
    return Token(header=f"Bearer {token}", refresh=found.refresh_token or "")


def _scopes(own: str, challenged: str) -> list[str]:
    """Return the scopes to request: the operation's own, plus others in the challenge.

    A push starts with a read. With a pull-only token, some registries then respond with 403 and
    no second challenge.
    """
    resources = {scope.rpartition(":")[0] for scope in own.split()}
    others = [
        entry for entry in challenged.split() if entry.rpartition(":")[0] not in resources
    ]
    return [*own.split(), *others]


def basic_header(auth: RegistryAuth) -> str:
    """Return the `Authorization` header for name and password."""
    pair = f"{auth.username}:{auth.password}".encode()
    return f"Basic {base64.b64encode(pair).decode()}"


def _parse_challenge(challenge: str) -> tuple[str, dict[str, str]]:
    """Return the scheme in lower case, and its parameters."""
    scheme, _, rest = challenge.strip().partition(" ")
    parameters = {
        name.lower(): re.sub(r"\\(.)", r"\1", quoted) or bare
        for name, quoted, bare in _PARAMETER.findall(rest)
    }
    return scheme.lower(), parameters
