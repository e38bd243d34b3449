"""The client session of `POST /build?version=2`, extended with data from the request."""

from collections.abc import AsyncIterable, AsyncIterator, Mapping
from typing import override

from agent.build.buildkit.client_session import ClientSession
from shoal.model.formats.registry_auth import RegistryAuth, auth_for


class RequestSession(ClientSession):
    """Wraps an optional session, adding the request's uploaded context and credentials."""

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
