"""The session for `POST /build?version=2`, whose request may override parts of it."""

from collections.abc import AsyncIterable, AsyncIterator, Mapping

from typing_extensions import override

from agent.build.buildkit.client_session import ClientSession
from shoal.model.formats.registry_auth import RegistryAuth, auth_for


class RequestSession(ClientSession):
    """Adds an uploaded context and the request's credentials to a session, if any."""

    def __init__(
        self,
        session: ClientSession | None,
        archive: AsyncIterable[bytes],
        auths: Mapping[str, RegistryAuth],
    ) -> None:
        session = session or ClientSession(None, frozenset(), "")
        super().__init__(session.channel, session.methods, session.shared_key)
        self._archive = archive
        self._auths = auths

    @override
    async def upload(self, url: str) -> AsyncIterator[bytes]:
        async for chunk in self._archive:
            yield chunk

    @override
    async def credentials(self, registry: str) -> RegistryAuth | None:
        return await super().credentials(registry) or auth_for(registry, self._auths)
