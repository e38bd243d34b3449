"""Sign-in with an OpenID Connect provider: the authorization code flow with PKCE.

The state between the two steps is a sealed *ticket* in the page's session storage, rather than
a cookie.
"""

import base64
import hashlib
from collections.abc import Mapping
from datetime import datetime, timedelta
from urllib.parse import quote

import aiohttp
import jwt
import msgspec
from msgspec.structs import replace
from yarl import URL

from manager.access.control import AccessControl
from manager.access.oidc_claims import Claims, groups_of, name_of, role_of, with_user_info
from manager.access.sessions import Principal
from manager.state.keyed_changes import put
from shoal.common.outbound.http_client import (
    failure_reason,
    http_session,
    read_small_body,
    send_request,
)
from shoal.common.pki.certificates import load_chain
from shoal.common.random_values import new_hex_id
from shoal.model.access.api import OidcSettings, OidcSpec
from shoal.model.access.records import SETTINGS_NAME, OidcEmailTrust, OidcProvider
from shoal.model.changes import Change, Delete, Group
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound, Unauthenticated

_TIMEOUT = aiohttp.ClientTimeout(total=15)
_MAX_BYTES = 1 << 20
_TICKET_LIFETIME = timedelta(minutes=10)
_CLOCK_SKEW_SECONDS = 60
_ALGORITHMS = ["EdDSA", *(f"{kind}S{bits}" for kind in "RPE" for bits in (256, 384, 512))]


class _Discovery(msgspec.Struct, frozen=True):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    scopes_supported: tuple[str, ...] = ()
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _Tokens(msgspec.Struct, frozen=True):
    id_token: str
    access_token: str = ""


class _Ticket(msgspec.Struct, frozen=True):
    state: str
    nonce: str
    verifier: str
    redirect_uri: str
    expires: datetime


class Oidc:
    """Configures the provider and signs users in with it."""

    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._operations = access.operations

    async def configure(self, spec: OidcSettings) -> None:
        """Check and store a provider. Sessions of the previous configuration end."""
        if not spec.client_id:
            raise InvalidArgument("the client id is missing", field="clientId")
        if not (spec.admins or spec.deployers or spec.viewers):
            raise InvalidArgument("no user could sign in: specify admins, deployers or viewers")
        if spec.ca:
            load_chain(spec.ca.encode(), what="provider's CA")
        await _discover(spec)
        key = OidcProvider.id_for(SETTINGS_NAME)
        stored = {name: getattr(spec, name) for name in OidcSpec.__struct_fields__}
        new = OidcProvider(
            id=key,
            spec=replace(OidcSpec(**stored), client_secret=""),
            stamp=self._operations.ids.new(),
            sealed_client_secret=self._operations.sealer.seal(spec.client_secret.encode(), key),
        )

        def decide() -> tuple[Group, None]:
            memory = self._operations.memory
            trust = OidcEmailTrust(id=OidcEmailTrust.id_for(SETTINGS_NAME), stamp=new.stamp)
            changes = (put(memory, trust),) if spec.trust_email else self._end_email_trust()
            return Group((put(memory, new), *changes), "OIDC configured"), None

        await self._operations.writer.write(decide)

    async def remove(self) -> None:
        await self._operations.writer.write(
            lambda: (
                Group((Delete(self._provider()), *self._end_email_trust()), "OIDC removed"),
                None,
            )
        )

    def _end_email_trust(self) -> tuple[Change, ...]:
        trust = self._access.email_trust()
        return () if trust is None else (Delete(trust),)

    async def start(self, redirect_uri: str) -> tuple[str, str]:
        """Return the authorization URL, and the ticket that the browser must send back."""
        spec = self._provider().spec
        found = await _discover(spec)
        expires = self._access.clock.now() + _TICKET_LIFETIME
        ticket = _Ticket(new_hex_id(), new_hex_id(), new_hex_id(), redirect_uri, expires)
        digest = hashlib.sha256(ticket.verifier.encode()).digest()
        scopes = spec.scopes or ("profile", "email", *{"groups"} & {*found.scopes_supported})
        url = _secure_url(found.authorization_endpoint).update_query(
            response_type="code",
            client_id=spec.client_id,
            redirect_uri=redirect_uri,
            scope=" ".join(dict.fromkeys(("openid", *scopes))),
            state=ticket.state,
            nonce=ticket.nonce,
            code_challenge=base64.urlsafe_b64encode(digest).decode().rstrip("="),
            code_challenge_method="S256",
        )
        return str(url), self._access.sessions.seal(ticket)

    async def finish(self, sealed_ticket: str, state: str, code: str) -> Principal:
        provider = self._provider()
        ticket = self._access.sessions.unseal(sealed_ticket, _Ticket)
        if state != ticket.state or ticket.expires <= self._access.clock.now():
            raise Unauthenticated(
                "this sign-in has expired or was started elsewhere: try again"
            )
        secret = self._operations.sealer.open(provider.sealed_client_secret, provider.id)
        spec = replace(self._access.oidc_settings(provider), client_secret=secret.decode())
        found = await _discover(spec)
        tokens = await _exchange(spec, found, ticket, code)
        keys = await _ask(spec, found.jwks_uri, Claims)
        claims = _verify(tokens.id_token, keys, found.issuer, spec.client_id, ticket.nonce)
        if found.userinfo_endpoint and not (groups_of(spec, claims) and "email" in claims):
            bearer = {"Authorization": f"Bearer {tokens.access_token}"}
            more = await _ask(spec, found.userinfo_endpoint, Claims, bearer)
            claims = with_user_info(claims, more)
        return Principal(
            name_of(spec, claims), role_of(spec, claims), provider.id, provider.stamp
        )

    def _provider(self) -> OidcProvider:
        provider = self._access.provider()
        if provider is None:
            raise NotFound("no OIDC provider is configured: see `shoal access oidc --help`")
        return provider


async def _discover(spec: OidcSpec) -> _Discovery:
    _secure_url(spec.issuer)
    issuer = spec.issuer.rstrip("/")
    found = await _ask(spec, f"{issuer}/.well-known/openid-configuration", _Discovery)
    if found.issuer.rstrip("/") != issuer:
        raise FailedPrecondition(f"the provider's issuer is {found.issuer}, not {spec.issuer}")
    return found


async def _exchange(spec: OidcSpec, found: _Discovery, ticket: _Ticket, code: str) -> _Tokens:
    headers = {}
    form = {
        "grant_type": "authorization_code",
        "code": code,
        "redirect_uri": ticket.redirect_uri,
        "code_verifier": ticket.verifier,
    }
    if not spec.client_secret:
        form["client_id"] = spec.client_id
    elif "client_secret_basic" in found.token_endpoint_auth_methods_supported:
        pair = f"{quote(spec.client_id, '')}:{quote(spec.client_secret, '')}"
        headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"
    else:
        form |= {"client_id": spec.client_id, "client_secret": spec.client_secret}
    return await _ask(spec, found.token_endpoint, _Tokens, headers, form)


def _verify(token: str, keys: Claims, issuer: str, client_id: str, nonce: str) -> Claims:
    try:
        header, key_set = jwt.get_unverified_header(token), jwt.PyJWKSet.from_dict(keys)
        found = key_set[header["kid"]] if header.get("kid") else key_set.keys[0]
        claims: Claims = jwt.decode(
            token,
            jwt.Key.load(found.key, header["alg"]),  # a published key need not name one
            _ALGORITHMS,
            audience=client_id,
            issuer=issuer,
            leeway=_CLOCK_SKEW_SECONDS,
            options={"require": ["exp", "sub"]},
        )
    except (jwt.PyJWTError, KeyError, TypeError) as error:
        raise Unauthenticated(f"the provider's ID token is not valid: {error}") from error
    if claims.get("nonce") != nonce or claims.get("azp", client_id) != client_id:
        raise Unauthenticated("the provider's ID token belongs to another login")
    return claims


def _secure_url(text: str) -> URL:
    refusal = InvalidArgument(f"the provider's URL {text!r} must be https://HOST/...")
    try:
        url = URL(text)
    except ValueError as error:
        raise refusal from error
    is_local = url.scheme == "http" and url.host in ("localhost", "127.0.0.1", "::1")
    if not url.host or not (url.scheme == "https" or is_local):
        raise refusal
    return url


async def _ask[T](
    spec: OidcSpec,
    address: str,
    kind: type[T],
    headers: Mapping[str, str] | None = None,
    form: Mapping[str, str] | None = None,
) -> T:
    method, url = "POST" if form else "GET", _secure_url(address)
    try:
        async with (
            http_session(_TIMEOUT, extra_roots=spec.ca) as session,
            await send_request(
                session, method, url, headers, follow_redirects=False, data=form
            ) as answer,
        ):
            content = await read_small_body(answer, _MAX_BYTES)
        if answer.status != 200:
            said = content[:200].decode(errors="replace")
            raise FailedPrecondition(f"OIDC provider: {url} returned {answer.status}: {said}")
        return msgspec.json.decode(content, type=kind)
    except (aiohttp.ClientError, OSError, msgspec.MsgspecError) as error:
        raise FailedPrecondition(f"OIDC provider: {url}: {failure_reason(error)}") from error
