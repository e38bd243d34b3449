"""Runs the stages of a Dockerfile in the right order, and reports their steps.

With the classic protocol, all stages up to the target run sequentially. With BuildKit's, only
the stages that the target needs run, concurrently; a stage waits for another when it needs its
files.
"""

import asyncio
import platform as machine
from collections.abc import AsyncIterator, Awaitable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from msgspec.structs import replace

from agent.build.builder.base_images import BaseImages
from agent.build.builder.context import NamedContext
from agent.build.builder.named_contexts import NamedContexts, ToolsFor
from agent.build.builder.request import BuildOutput, BuildRequest, BuildStep
from agent.build.builder.run_step import BuildContainers
from agent.build.builder.stage_builder import BuildTools, StageBuilder
from agent.images.image import Image, platform_of
from agent.images.platforms import Platform, parse_platform
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.dockerfile import words
from shoal.model.dockerfile.build_args import BuildArgs, platform_arguments
from shoal.model.dockerfile.instructions import Instruction, parse_trigger
from shoal.model.dockerfile.stage_references import changes_files, find_stage, references
from shoal.model.dockerfile.stages import Dockerfile, Stage
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats.image_reference import parse_reference

_SCRATCH = "scratch"
_NO_STAGE = -1
_MAX_COMMANDS = 8
"""How many RUN commands of one build may run at once."""


class _StageSteps:
    """A stage's output and step counts; `is_cached`: its last step was a cache hit."""

    def __init__(self, name: str, count: int, output: BuildOutput) -> None:
        self.name = name
        self.count = count
        self.output = output
        self.started = 0
        self.is_cached = False


class StageRunner:
    """The stages of one build.

    Args:
        tools_for: returns the tools for a stage number, using the build context or other files.
            Its `BuildFiles` must call `resolve_from` with the same number.
        contexts: the named contexts.
    """

    def __init__(
        self,
        request: BuildRequest,
        dockerfile: Dockerfile,
        images: BaseImages,
        output: BuildOutput,
        tools_for: ToolsFor,
        contexts: Mapping[str, NamedContext],
    ) -> None:
        self._request = request
        self._dockerfile = dockerfile
        self._images = images
        self._output = output
        self._tools_for = tools_for
        self._contexts = NamedContexts(contexts, images, partial(tools_for, _NO_STAGE))
        self._build_args = BuildArgs(
            request.build_args, self._automatic_args() if request.is_buildkit else None
        )
        self._started_steps = 0
        self._commands = asyncio.Semaphore(_MAX_COMMANDS)
        self._built: dict[int, Image | None] = {}
        self._ended = [asyncio.Event() for _ in dockerfile.stages]
        self._started: set[int] = set()
        self._group: asyncio.TaskGroup | None = None  # only while stages run concurrently
        self._waits_for: dict[int, int] = {}

    async def run(self, target: int) -> Image:
        """Build a stage and its dependencies, and return its image.

        Raises:
            ClusterError: a step has failed. The steps of other stages are cancelled.
        """
        for warning in self._dockerfile.warnings:
            await self._output.warn(str(warning))
        before_stages = _StageSteps("", 0, self._output)
        for argument in self._dockerfile.global_args:
            async with self._step(before_stages, argument):
                variables = self._build_args.global_values()
                expanded = self._build_args.expand(argument, variables, self._dockerfile.escape)
                self._build_args.declare_global(expanded.pairs)
        if self._request.is_buildkit:
            await self._run_needed(target)
        else:
            for number in range(target + 1):
                await self._build_stage(number)
        unused = self._build_args.unused()
        if unused:
            await self._output.write(
                f"[Warning] One or more build-args [{' '.join(unused)}] were not consumed\n"
            )
        image = self._built.get(target)
        if image is None:
            raise InvalidArgument("No image was generated. Is your Dockerfile empty?")
        return image

    def _automatic_args(self) -> dict[str, str]:
        """Return BuildKit's automatic global build arguments."""
        return {
            **platform_arguments("BUILD", str(parse_platform(f"linux/{machine.machine()}"))),
            **platform_arguments("TARGET", str(self._images.platform)),
            "TARGETSTAGE": self._request.target or "default",
        }

    def images(self) -> list[str]:
        """Return the ids of the images of all stages and named contexts that were built."""
        built = (*self._built.values(), *self._contexts.made_images())
        return [image.id for image in built if image is not None]

    # -- stages that need each other -----------------------------------------------------------

    async def resolve_from(self, name: str, current: int, output: BuildOutput) -> Image | None:
        """Return the image that a `--from` in stage `current` names.

        It is a stage by name or number, else any image. Returns None for a stage that has no
        image, because it is from scratch and empty.
        """
        number = find_stage(self._stages_seen_from(current), name)
        if number is None:
            return await self._image(name, None, output)
        if number == current:
            raise InvalidArgument("refers to current build stage")
        if number >= len(self._dockerfile.stages) or not (
            self._request.is_buildkit or number < current
        ):
            raise InvalidArgument("index out of bounds")
        return await self._image_of(number, current)

    async def _run_needed(self, target: int) -> None:
        with first_error():
            async with asyncio.TaskGroup() as self._group:
                self._start(target)

    def _start(self, number: int) -> None:
        """Start a stage, unless it has started or stages run sequentially."""
        if self._group is not None and number not in self._started:
            self._started.add(number)
            self._group.create_task(self._build_stage(number), name=f"build stage {number}")

    def _needed_by(self, instruction: Instruction, current: int) -> list[int]:
        """Return the stages that an instruction takes files from."""
        seen = self._stages_seen_from(current)
        found = [find_stage(seen, name) for name in references(instruction)]
        return [number for number in found if number is not None and number < len(seen)]

    def _stages_seen_from(self, current: int) -> tuple[Stage, ...]:
        """Return the stages that a `--from` can name; BuildKit allows later ones too."""
        all_stages = self._dockerfile.stages
        return all_stages if self._request.is_buildkit else all_stages[:current]

    def _is_circular(self, number: int, current: int) -> bool:
        """Whether waiting for a stage would create a cycle."""
        while number != current and number in self._waits_for:
            number = self._waits_for[number]
        return number == current

    async def _image_of(self, number: int, current: int) -> Image | None:
        """Await another stage's image; InvalidArgument if that stage needs the current one."""
        if self._is_circular(number, current):
            raise InvalidArgument(f"build stages {number} and {current} need each other")
        self._start(number)
        self._waits_for[current] = number
        await self._ended[number].wait()
        del self._waits_for[current]
        return self._built[number]

    # -- one stage -----------------------------------------------------------------------------

    async def _build_stage(self, number: int) -> None:
        stage = self._dockerfile.stages[number]
        if not self._request.is_buildkit and any(
            stage.name and stage.name == earlier.name
            for earlier in self._dockerfile.stages[:number]
        ):
            raise InvalidArgument(f"{stage.name} stage name already used")
        for instruction in stage.steps:
            for needed in self._needed_by(instruction, number):
                self._start(needed)
        output = self._output.for_stage()
        tools = self._tools_for(number, output)
        try:
            if stage.name and stage.name in self._contexts:  # the context overrides the stage
                self._built[number] = await self._image(stage.name, None, output)
            else:
                self._built[number] = await self._run_steps(stage, number, tools)
        except ClusterError:
            raise  # the failed command's container stays, so that users can inspect it
        except BaseException:
            await uninterrupted(tools.containers.remove_cancelled())
            raise
        self._ended[number].set()

    async def _run_steps(self, stage: Stage, number: int, tools: BuildTools) -> Image | None:
        output = tools.output
        base_stage = self._base_stage(stage, number)
        has_base = base_stage is None and stage.image != _SCRATCH
        name = stage.name or f"stage-{number}"
        steps = _StageSteps(
            name if len(self._dockerfile.stages) > 1 else "",
            has_base + sum(map(changes_files, stage.steps)),
            output,
        )
        start = stage.from_instruction
        if has_base and self._request.is_buildkit:
            start = replace(start, text=f"FROM {self._full_name(stage)}")
        async with self._step(steps, start, is_counted=has_base):
            if base_stage is None:
                base = await self._base_image(stage, output)
            else:
                base = await self._image_of(base_stage, number)
            if self._request.is_buildkit:
                platform = platform_of(base) if base is not None else self._platform_of(stage)
                tools = replace(tools, platform=platform or tools.platform)
            builder = StageBuilder(
                tools, base, self._build_args.for_next_stage(), self._dockerfile.escape
            )
            steps.is_cached = base is not None and not self._images.was_pulled(base)
            triggers = self._triggers(builder, start)
            await self._run_instruction(builder.run_triggers(), tools.containers)
            await output.write(f" ---> {_short_id(builder.image)}\n")
        steps.count += sum(map(changes_files, triggers))
        for instruction in (*triggers, *stage.steps):
            await self._run_step(instruction, number, builder, steps, tools.containers)
        if builder.image is not None:
            await output.stage_built(builder.image.id)
        return builder.image

    def _triggers(self, builder: StageBuilder, start: Instruction) -> list[Instruction]:
        """With BuildKit, return the base image's ONBUILD triggers as separate steps."""
        if not self._request.is_buildkit:
            return []
        return [
            replace(
                parse_trigger(text, is_buildkit=True),
                text=f"ONBUILD {text}",
                number=start.number,
                last_number=start.last_number,
            )
            for text in builder.take_triggers()
        ]

    async def _run_step(
        self,
        instruction: Instruction,
        number: int,
        builder: StageBuilder,
        steps: _StageSteps,
        containers: BuildContainers,
    ) -> None:
        """Run one instruction of a stage, once the stages that it needs are built."""
        async with AsyncExitStack() as stack:
            for needed in self._needed_by(instruction, number):
                # otherwise the step itself reports the cycle
                if not self._is_circular(needed, number):
                    await self._image_of(needed, number)
            if instruction.name == "RUN":
                await stack.enter_async_context(self._commands)
            is_counted = changes_files(instruction)
            await stack.enter_async_context(
                self._step(steps, instruction, is_counted=is_counted)
            )
            await self._run_instruction(builder.run(instruction), containers)
            await steps.output.write(f" ---> {_short_id(builder.image)}\n")
            steps.is_cached = builder.is_cached

    async def _run_instruction(
        self, work: Awaitable[None], containers: BuildContainers
    ) -> None:
        """Run one instruction, then remove its container per `--rm` and `--force-rm`."""
        try:
            await work
        except ClusterError:
            if self._request.always_remove:
                await containers.remove()
            raise
        if self._request.remove or self._request.always_remove:
            await containers.remove()

    @asynccontextmanager
    async def _step(
        self, steps: _StageSteps, instruction: Instruction, *, is_counted: bool = False
    ) -> AsyncIterator[None]:
        """Report a step's start and its end."""
        self._started_steps += 1
        steps.started += is_counted
        steps.is_cached = False
        started = BuildStep(
            number=self._started_steps,
            count=self._dockerfile.step_count,
            stage=steps.name,
            number_in_stage=steps.started if is_counted else 0,
            count_in_stage=steps.count,
            text=instruction.text,
            lines=(instruction.number, instruction.last_number),
        )
        await steps.output.step_started(started)
        try:
            yield
        except ClusterError as error:
            await steps.output.step_ended(error=str(error))
            raise
        except asyncio.CancelledError:
            await steps.output.step_cancelled()
            raise
        await steps.output.step_ended(is_cached=steps.is_cached)

    # -- the image that a stage starts from ----------------------------------------------------

    def _base_stage(self, stage: Stage, number: int) -> int | None:
        """Return the number of the stage that a FROM names, or None if it names an image."""
        try:
            name = self._base_name(stage)
        except InvalidArgument:
            return None  # the step itself reports the error
        names = [earlier.name for earlier in self._dockerfile.stages[:number]]
        return next((n for n in reversed(range(number)) if names[n] == name.lower()), None)

    def _full_name(self, stage: Stage) -> str:
        """Return the name of the image that a FROM names, as BuildKit shows it."""
        try:
            return parse_reference(self._base_name(stage)).tagged().full
        except InvalidArgument:
            return stage.image

    def _base_name(self, stage: Stage) -> str:
        variables = self._build_args.global_values()
        name = words.expand(stage.image, variables, self._dockerfile.escape)
        if not name:
            raise InvalidArgument(f"base name ({stage.image}) should not be blank")
        return name

    async def _base_image(self, stage: Stage, output: BuildOutput) -> Image | None:
        name = self._base_name(stage)
        if name == _SCRATCH:
            return None
        return await self._image(name, self._platform_of(stage), output)

    async def _image(
        self, name: str, platform: Platform | None, output: BuildOutput
    ) -> Image | None:
        """Return the image or the named context with this name."""
        if name in self._contexts:
            return await self._contexts.image(name, platform, output)
        return await self._images.find_or_pull(name, platform, output)

    def _platform_of(self, stage: Stage) -> Platform | None:
        """Return the platform that a FROM names, if any."""
        written = stage.from_instruction.flags.get("platform", "")
        platform = words.expand(written, self._build_args.global_values())
        if written and not platform and self._request.is_buildkit:
            raise InvalidArgument(
                f"FROM --platform={written}: the platform is empty. Declare the argument before"
                " the first FROM"
            )
        return parse_platform(platform) if platform else None


def _short_id(image: Image | None) -> str:
    return image.short_id if image is not None else ""
