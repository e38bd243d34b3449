"""Stores certificates, orders and ACME accounts; writes fail once leadership is lost."""

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.model.changes import Change, Update
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ingress.certificates import AcmeAccount, CertificateOrder


class NotStored(Unavailable):
    """A write failed, so the step that depends on it must not be taken."""


class Records:
    """Reads and writes certificate records during one leadership term."""

    def __init__(self, memory: Memory, commit: Commit) -> None:
        self.memory = memory
        self._commit = commit

    def read[Record: (CertificateOrder, AcmeAccount)](
        self, kind: type[Record], name: str
    ) -> Record:
        found = self.memory.keyed(kind, name)
        if found is None:
            raise NotStored(f"{kind.id_for(name)} has been deleted")
        return found

    async def update[Record: (CertificateOrder, AcmeAccount)](
        self, kind: type[Record], name: str, **fields: Any
    ) -> None:
        await self.write(lambda: [Update(replace(self.read(kind, name), **fields))])

    async def write(self, decide: Callable[[], Iterable[Change]]) -> None:
        """Commit changes, recomputing them on conflict; wait until they are readable."""
        try:
            await self._commit.write_decided("certificates", decide)
        except ClusterError as error:
            raise NotStored(str(error)) from error
