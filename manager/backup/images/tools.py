"""What the leader's jobs on the repository of images and definitions work with."""

from msgspec import Struct

from manager.backup.images.nodes import NodeImages
from manager.backup.volumes.storages import Storages
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.host.running_copies import RunningCopies


class ImageTools(Struct, frozen=True):
    """The store, the storage and the nodes' images."""

    memory: Memory
    commit: Commit
    storages: Storages
    nodes: NodeImages
    clock: Clock
    copies: RunningCopies
