"""An image store in a state directory that tests damage, and start again."""

from pathlib import Path

from agent.disk.state_files import StateFiles
from agent.images.on_disk.settings import ImageSettings
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.common.host.damaged_files import DamagedFiles
from tests.integration.images.small_registry import Registry
from tests.unit.agent.images.crafting import entry, folder, sha, tar

BASE = tar(folder("etc"), entry("etc/a", b"lower"), entry("etc/b", b"lower"))
TOP = tar(folder("etc"), entry("etc/.wh.a"), entry("etc/c", b"upper"), entry("etc/d", b"more"))
OWN = tar(entry("own", b"only here"))


class Host:
    """A test that pulls an image sets its `name` and its `registry`."""

    name: str
    registry: Registry

    def __init__(self, root: Path) -> None:
        self.state, self.run = root / "state", root / "run"
        self.images = self.state / "images"
        self.damaged = DamagedFiles(self.state, self.run)

    async def start(self, used=()) -> Host:
        """Open the store as the agent does; containers use the images `used`."""
        files = StateFiles(self.run / "unwritten", self.damaged)
        settings = ImageSettings(platform="linux/amd64")
        self.store = ImageStore(self.images, SystemClock(), settings, files)
        await self.store.open()
        for image_id in used:
            self.store.acquire(image_id, f"container of {image_id}")
        await self.store.delete_hidden()
        return self

    def problems(self):
        return self.damaged.problems()

    def blob(self, digest: str) -> Path:
        return self.images / "blobs/sha256" / digest[7:]

    def layer(self, archive: bytes) -> Path:
        return self.images / "layers" / sha(archive)[7:]

    async def saved(self, name: str) -> bytes:
        async with self.store.saved_archive([name]) as archive:
            return b"".join([data async for data in archive])
