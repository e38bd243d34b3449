"""Named contexts (`--build-context`): FROM, `--from` and mounts use them like images."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Protocol

from agent.build.builder.base_images import BaseImages
from agent.build.builder.context import ContextFiles, NamedContext
from agent.build.builder.request import BuildOutput
from agent.build.builder.stage_builder import BuildTools, StageBuilder
from agent.images.image import Image
from agent.images.platforms import Platform
from shoal.model.dockerfile.build_args import BuildArgs
from shoal.model.dockerfile.instructions import Instruction
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference

_SCRATCH = "scratch"
_ALL_FILES = Instruction(name="COPY", text="COPY . /", words=(".", "/"), is_literal=True)


class ToolsFor(Protocol):
    """Returns the tools for building a stage."""

    def __call__(
        self, stage: int, output: BuildOutput, files: ContextFiles | None = None, /
    ) -> BuildTools: ...


class NamedContexts:
    """The named contexts of one build. File contexts become images on first use."""

    def __init__(
        self,
        contexts: Mapping[str, NamedContext],
        images: BaseImages,
        tools_for: Callable[[BuildOutput, ContextFiles], BuildTools],
    ) -> None:
        self._contexts = {_key(name): context for name, context in contexts.items()}
        self._images = images
        self._tools_for = tools_for
        self._making: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._made: dict[str, Image | None] = {}

    def __contains__(self, name: str) -> bool:
        return bool(self._contexts) and _key(name) in self._contexts

    def made_images(self) -> list[Image | None]:
        """Return the images that were created from file contexts."""
        return list(self._made.values())

    async def image(
        self, name: str, platform: Platform | None, output: BuildOutput
    ) -> Image | None:
        """Return the image of a context, or None if it has no files."""
        name = _key(name)
        context = self._contexts[name]
        if context == _SCRATCH:
            return None
        if isinstance(context, Image):
            return context
        if isinstance(context, str):
            return await self._images.find_or_pull(context, platform, output)
        async with self._making[name]:
            if name not in self._made:
                builder = StageBuilder(
                    self._tools_for(output, context), None, BuildArgs({}), "\\"
                )
                await builder.run(_ALL_FILES)
                self._made[name] = builder.image
        return self._made[name]


def _key(name: str) -> str:
    """Return the canonical form of a context name."""
    try:
        return parse_reference(name.lower()).tagged().full
    except InvalidArgument:
        return name.lower()
