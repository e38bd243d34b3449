"""Loads images from their backup onto a node."""

from collections.abc import Sequence

from manager.backup.images.nodes import NodeImages
from manager.backup.storage.image_repository import ImageRepository
from shoal.common.backup.restic import Snapshot
from shoal.model.errors import FailedPrecondition


async def load_images(
    nodes: NodeImages,
    repository: ImageRepository,
    snapshot: Snapshot,
    names: Sequence[str],
) -> None:
    """Load a snapshot, and check that a node then has each of these images."""
    async with repository.archive(snapshot) as archive:
        await nodes.load(archive)
    for name in names:
        if not await nodes.is_on_a_node(name):
            raise FailedPrecondition(f"no node has {name} after loading its backup")
