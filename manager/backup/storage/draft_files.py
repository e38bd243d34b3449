"""The key and the config that `restic init` writes, kept in memory."""

from collections.abc import AsyncGenerator, AsyncIterable
from typing import override

from manager.backup.storage.repository_files import RepositoryFiles


class DraftFiles(RepositoryFiles):
    """A repository without a storage. It has only what restic needs to create and open it."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self._kinds: dict[str, dict[str, bytes]] = {}

    @override
    async def sizes(self, kind: str) -> dict[str, int]:
        return {name: len(content) for name, content in self._kinds.get(kind, {}).items()}

    @override
    async def size(self, kind: str, name: str = "") -> int | None:
        return (await self.sizes(kind)).get(name)

    @override
    async def read(
        self, kind: str, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes]:
        yield self._kinds[kind][name][offset:][:length]

    @override
    async def write(self, kind: str, name: str, content: AsyncIterable[bytes]) -> None:
        self._kinds.setdefault(kind, {})[name] = b"".join([chunk async for chunk in content])

    @override
    async def delete(self, kind: str, name: str) -> None:
        self._kinds.get(kind, {}).pop(name, None)
