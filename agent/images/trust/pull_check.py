"""Checks an image against the trust policy during a pull, using its signatures."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from agent.images.registry.errors import RegistryError, pull_error
from agent.images.registry.repository import Repository
from agent.images.trust.attachments import read_referring, read_tagged
from agent.images.trust.image_trust import ImageTrust, Signatures
from agent.images.trust.lookaside import read_lookaside
from agent.images.trust.signatures import Evidence
from shoal.model.apps.files.project_binds import is_uploaded
from shoal.model.formats.image_reference import Reference

OpenRepository = Callable[[], AbstractAsyncContextManager[Repository]]


class PullCheck:
    """The trust policy for one pull.

    Args:
        registry: opens the repository at its registry; None if no registry has the image.
            `repository` may be served by other hosts, which may have fewer signatures.
        lookaside: the directory `registries.d`.
    """

    def __init__(
        self,
        trust: ImageTrust,
        reference: Reference,
        repository: Repository,
        registry: OpenRepository | None,
        lookaside: Path,
    ) -> None:
        self._trust = trust
        self._reference = reference
        self._repository = repository
        self._registry = registry
        self._lookaside = lookaside
        # Project files are checked on use: they may be mounted, but not run.
        self._is_checked = registry is not None or not is_uploaded(reference.full)

    async def begin(self) -> None:
        """Reject an image that no signature could allow, before contacting a registry."""
        if self._is_checked:
            await self._trust.check_before_pull(self._reference)

    async def check(self, image_id: str, digests: Sequence[str]) -> Evidence:
        """Return the signatures to store with the image, or raise PermissionDenied."""
        if not self._is_checked:
            return Evidence()
        sources = (self._attachments(digests), self._simple_signatures(digests))
        return await self._trust.check_pull(self._reference, image_id, digests, sources)

    async def keep(self, image_id: str, evidence: Evidence) -> None:
        """Save the signatures of a newly stored image."""
        await asyncio.to_thread(self._trust.keep, image_id, evidence)

    async def _attachments(self, digests: Sequence[str]) -> AsyncGenerator[Signatures]:
        """Yield the image's `cosign` signatures, and those stored on other hosts."""
        try:
            for digest in digests:
                yield await read_tagged(self._repository, digest)
            if self._registry is None:
                return
            async with self._registry() as repository:
                tagged = (read_tagged,) if repository is not self._repository else ()
                more = [
                    await read(repository, digest)
                    for read in (*tagged, read_referring)
                    for digest in digests
                ]
        except RegistryError as error:
            raise pull_error(self._reference, error) from error
        for signatures in more:
            yield signatures

    async def _simple_signatures(self, digests: Sequence[str]) -> AsyncGenerator[Signatures]:
        for digest in digests:
            yield await read_lookaside(self._lookaside, self._reference, digest)
