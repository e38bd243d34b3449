"""The images that a build starts from."""

from typing import Any
from unittest.mock import AsyncMock

from agent.build.builder.base_images import BaseImages
from agent.build.builder.request import BuildRequest
from agent.images.image import Image, ImageConfig
from agent.images.on_disk.name_guard import NameGuard


class _Trust:
    async def check(self, _: str) -> None:
        """Accept every image."""


class _Store:
    """An image store that has one image, and counts pulls."""

    def __init__(self, image: Image) -> None:
        self.image = image
        self.pulled: list[str] = []
        self.trust = _Trust()
        self.names = AsyncMock(NameGuard)

    def find(self, _: str) -> Image:
        return self.image

    def acquire(self, image_id: str, owner: str) -> None:
        """Keep nothing."""

    async def pull(self, name: str, *_: Any, verify: bool) -> Image:
        self.pulled.append(name)
        return self.image


class _Output:
    async def pull_progress(self, _: Any) -> None:
        """Show nothing."""


async def test_base_image_is_pulled_once_and_never_by_id() -> None:
    image = Image(
        id="sha256:1",
        manifest_digest="sha256:2",
        config=ImageConfig(),
        architecture="amd64",
        os="linux",
    )
    store: Any = _Store(image)
    output: Any = _Output()
    images = BaseImages(store, BuildRequest(pull=True, is_buildkit=True))
    for name in ("a", "a", "sha256:1", "b"):
        assert await images.find_or_pull(name, None, output) == store.image
    assert store.pulled == ["a", "b"]
