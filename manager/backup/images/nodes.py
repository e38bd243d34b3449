"""What backups need from the nodes' image stores. Names have the form `NAME@DIGEST`."""

from collections.abc import AsyncGenerator, AsyncIterable, Sequence
from typing import Protocol


class NodeImages(Protocol):
    """The images on the cluster's nodes. Methods raise only `ClusterError`."""

    async def is_on_a_node(self, name: str) -> bool: ...

    def has_slow_node(self, since: float) -> bool:
        """Whether a live node has failed to respond since a monotonic time."""
        ...

    async def is_made_here(self, name: str) -> bool | None:
        """Whether an image is in no known registry; None if no node has it."""
        ...

    def archive(self, names: Sequence[str]) -> AsyncGenerator[bytes]:
        """Yield an OCI archive of the images, without names. Every digest is verified."""
        ...

    async def load(self, archive: AsyncIterable[bytes]) -> None:
        """Load an archive on one node, which verifies every digest."""
        ...
