"""`docker login`: checks credentials at a registry."""

from agent.images.registry import errors
from agent.images.registry.connection import Connection, Request, open_session
from agent.images.registry.endpoints import RegistrySettings, endpoints_of
from agent.images.registry.errors import RegistryError
from shoal.model.formats.registry_auth import RegistryAuth


async def login(domain: str, auth: RegistryAuth, settings: RegistrySettings) -> str | None:
    """Log in. Return a token to store in place of the password, or "" if the registry has none.

    None means that the registry did not ask for the credentials, so they may be wrong.

    Raises:
        Unauthenticated: user name or password is wrong.
        Unavailable: the registry cannot be reached.
    """
    endpoints = [
        endpoint for endpoint in await endpoints_of(domain, settings) if not endpoint.is_mirror
    ]
    async with open_session() as session:
        connection = Connection(session, endpoints, settings, auth)

        async def attempt() -> str | None:
            async with connection.ask(Request(path="/v2/")):
                return connection.refresh_token if connection.is_authorized else None

        try:
            return await connection.retrying(attempt)
        except RegistryError as error:
            raise errors.login_error(domain, error) from error
