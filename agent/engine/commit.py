"""`docker commit`: create an image from a container."""

import contextlib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import msgspec

from agent.engine.container import Container
from agent.engine.creation import image_defaults
from agent.engine.engine import Engine
from agent.images.image import Image
from agent.images.image_maker import Draft, ImageMaker
from shoal.model.container import ContainerConfig
from shoal.model.dockerfile.changes import apply_changes
from shoal.model.errors import ClusterError, Conflict


class CommitRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The options of `docker commit`.

    Attributes:
        config: replaces the container's configuration; unset fields are inherited from it.
        changes: Dockerfile instructions that are applied to the configuration.
        tag: full name of the image, or "" for none.
        pause: whether to pause the container during the commit.
    """

    config: ContainerConfig | None = None
    changes: Sequence[str] = ()
    tag: str = ""
    author: str = ""
    comment: str = ""
    pause: bool = True


class Committer:
    """Creates images from containers."""

    def __init__(self, engine: Engine, maker: ImageMaker) -> None:
        self._engine = engine
        self._maker = maker

    async def commit(self, container: Container, request: CommitRequest) -> Image:
        """Return the new image: the container's image and a layer of its changes."""
        record = container.record
        if record.state.status == "removing":
            raise Conflict(f"You cannot commit container {record.id} which is being removed")
        if record.state.status == "dead":
            raise Conflict(f"You cannot commit container {record.id} which is Dead")
        config = apply_changes(request.config or record.config, request.changes)
        draft = Draft(
            config=image_defaults.fill_missing(config, record.config),
            tag=request.tag,
            base=record.image_id,
            container=(record.id, record.config),
            author=request.author,
            comment=request.comment,
            created_by=" ".join(image_defaults.as_list(record.config.cmd) or ()),
        )
        async with self._paused(container, pause=request.pause):
            changes = await self._engine.container_files.changes(container)
            if not changes:
                return await self._maker.make(draft, None)
            async with self._engine.container_files.layer(container, changes) as layer:
                return await self._maker.make(draft, layer)

    @asynccontextmanager
    async def _paused(self, container: Container, *, pause: bool) -> AsyncIterator[None]:
        """Pause a running container during the block if `pause` is set."""
        lifecycle = self._engine.lifecycle
        is_paused = False
        if pause and container.state.status == "running":
            with contextlib.suppress(ClusterError):  # it has just exited, or cannot be paused
                await lifecycle.pause(container)
                is_paused = True
        try:
            yield
        finally:
            if is_paused:
                with contextlib.suppress(Conflict):  # a user has stopped or unpaused it
                    await lifecycle.unpause(container)
