"""Tells a revoked credential from a manager's failure: both close a command's connections."""

import asyncio

from shoal.cli.client.api import Client
from shoal.cli.client.endpoint import Endpoint, TlsEndpoint, TokenEndpoint
from shoal.model.api.routes.shoal_routes import API_VERSIONS
from shoal.model.errors import ClusterError, Unauthenticated, Unavailable

_ANSWER_SECONDS = 5


async def check_not_revoked(client: Client, endpoint: Endpoint, failure: Unavailable) -> None:
    """Raise `failure` with an explanation, if the manager may have revoked the credential."""
    if not isinstance(endpoint, TlsEndpoint | TokenEndpoint):
        return
    subject = "Your client certificate"
    if isinstance(endpoint, TokenEndpoint):
        kind = "token" if endpoint.saved is None else "login of"
        subject = f"The {kind} {endpoint.token.name}"
    try:
        async with asyncio.timeout(_ANSWER_SECONDS):
            await client.send("GET", API_VERSIONS.path())
    except Unauthenticated:
        raise Unauthenticated(
            f"{failure}\n  {subject} was revoked or has expired: ask an admin for a new one."
        ) from failure
    except Unavailable:
        raise Unavailable(
            f"{failure}\n  {subject} was revoked, or the manager is down: managers close their"
            " port when the last user or token is removed and the dashboard is off."
        ) from failure
    except ClusterError, TimeoutError:  # it says nothing about the credential
        return
