"""The read-only mounts with which a program of the host runs in an empty image."""

from collections.abc import AsyncIterator
from pathlib import Path

from agent.images.image_maker import Draft, ImageMaker
from shoal.model.container import ContainerConfig, Mount


async def empty_image(images: ImageMaker, name: str) -> str:
    """Make an image without files, and return its tag."""

    async def no_files() -> AsyncIterator[bytes]:
        yield b""

    draft = Draft(
        config=ContainerConfig(),
        tag=f"localhost/{name}:empty",
        platform=images.platform(""),
        created="1970-01-01T00:00:00Z",  # fixed, for a stable image ID
    )
    await images.make(draft, no_files())
    return draft.tag


def read_only_bind(source: Path, target: str) -> Mount:
    return Mount(type="bind", source=str(source), target=target, read_only=True)


def library_mounts(*more: str) -> list[Mount]:
    """Return mounts of the loader, the libraries and more paths, if they exist. Blocking."""
    paths = ("/lib", "/lib64", "/usr/lib", "/usr/lib64", *more)
    found = {path: Path(path).resolve() for path in paths}
    return [read_only_bind(source, path) for path, source in found.items() if source.exists()]
