"""Builds one stage: each instruction creates an image from the previous one."""

import asyncio
from collections.abc import AsyncIterable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress

import msgspec
from msgspec.structs import replace

from agent.build.builder import buildkit_copy
from agent.build.builder.cache.step_keys import step_key
from agent.build.builder.cache.steps import BuildCache
from agent.build.builder.config_limit import ConfigLimit
from agent.build.builder.copy_layers import CopyLayers, copy_files
from agent.build.builder.copy_plan import Copy
from agent.build.builder.copy_step import BuildFiles, destination
from agent.build.builder.file_times import command_times, creation_time, time_variable
from agent.build.builder.mounted_image import MountedImage
from agent.build.builder.request import BuildOutput, BuildRequest
from agent.build.builder.run_mounts import OpenMounts, RunMounts
from agent.build.builder.run_script import add_script
from agent.build.builder.run_step import BuildContainers, CommandFailed
from agent.build.builder.runnable_platforms import emulator_advice
from agent.engine.creation.container_create import config_of_image
from agent.images.image import Image, platform_of
from agent.images.image_maker import Draft, ImageMaker, image_config
from agent.images.platforms import Platform
from agent.images.written_files import WrittenFiles
from shoal.common.clock import Clock
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.dockerfile import config_instructions
from shoal.model.dockerfile.build_args import BuildArgs
from shoal.model.dockerfile.config_instructions import StageState
from shoal.model.dockerfile.instructions import Instruction, parse_trigger
from shoal.model.dockerfile.run_options import RunOptions, parse_run_options
from shoal.model.errors import InvalidArgument, PermissionDenied, Unimplemented

_HOST_NETWORK = "network.host"
_NEEDS_BUILDKIT = (
    "the --{flag} option requires BuildKit. Build with DOCKER_BUILDKIT=1 or docker buildx:"
    " see https://docs.docker.com/go/buildkit/"
)


class BuildTools(msgspec.Struct, frozen=True, kw_only=True):
    """The dependencies that `StageBuilder` needs to build a stage.

    Attributes:
        step_lock: returns a lock that identical steps share (`SharedSteps.lock`).
        keep_image: protects an image from removal until the build ends.
    """

    clock: Clock
    maker: ImageMaker
    copy_layers: CopyLayers
    config_limit: ConfigLimit
    cache: BuildCache
    step_lock: Callable[[Draft], asyncio.Lock]
    containers: BuildContainers
    files: BuildFiles
    mounts: RunMounts
    output: BuildOutput
    platform: Platform
    keep_image: Callable[[Image], None]
    request: BuildRequest


class StageBuilder:
    """A stage that is being built.

    Attributes:
        image: the latest image; None if the stage is from scratch and still empty.
        is_cached: the last instruction's image was in the cache.
    """

    def __init__(
        self, tools: BuildTools, image: Image | None, build_args: BuildArgs, escape: str
    ) -> None:
        self.image = image
        self.is_cached = False
        self._tools = tools
        self._build_args = build_args
        self._escape = escape
        self._epoch = tools.request.epoch if tools.request.is_buildkit else None
        self._step_end = AsyncExitStack()
        self._state = StageState(
            config=_initial_config(image), author=image.author if image else ""
        )

    @property
    def image_id(self) -> str:
        return self.image.id if self.image is not None else ""

    def take_triggers(self) -> tuple[str, ...]:
        """Return the ONBUILD triggers of the base image, and remove them."""
        triggers = self._state.config.on_build or ()
        if triggers:
            config = replace(self._state.config, on_build=None)
            self._state = replace(self._state, config=config)
        return tuple(triggers)

    async def run_triggers(self) -> None:
        """Run the ONBUILD triggers of the base image as a part of FROM."""
        triggers = self.take_triggers()
        if not triggers:
            return
        plural = "s" * (len(triggers) > 1)
        await self._tools.output.write(f"# Executing {len(triggers)} build trigger{plural}\n")
        for trigger in triggers:
            await self.run(parse_trigger(trigger))

    async def run(self, instruction: Instruction) -> None:
        self.is_cached = False
        async with self._step_end:
            await self._run(instruction)

    async def _run(self, instruction: Instruction) -> None:
        config = self._state.config
        variables = self._build_args.variables(config_instructions.variables_of(config))
        expanded = await asyncio.to_thread(
            self._build_args.expand, instruction, variables, self._escape
        )
        if expanded.name == "RUN":
            await self._run_command(expanded)
        elif expanded.name in {"ADD", "COPY"}:
            await self._copy_files(expanded)
        else:
            self._state = config_instructions.apply_instruction(self._state, expanded)
            self._build_args.apply(expanded)
            if expanded.name == "WORKDIR":
                await self._make_working_directory()
                return
            draft = self._draft_without_command(f" {self._state.history_text}")
            if await self._use_cached(draft, is_constant=True):
                return
            if expanded.name == "VOLUME":
                await self._check_volumes(expanded.words)
            if self.image is not None:
                await self._tools.containers.create_unstarted(
                    self.image_id, self._state.config, draft.created_by
                )
            await self._make_image(draft, None)

    async def _check_volumes(self, paths: Sequence[str]) -> None:
        """Refuse volumes on top of a file: no container could mount them."""
        async with self._tools.files.mount_image(self.image) as mounted:
            for path in paths:
                if await mounted.has_file(path):
                    raise InvalidArgument(
                        f"cannot mount volume over existing file, file exists: {path}"
                    )

    async def _make_working_directory(self) -> None:
        """Create the directory of a WORKDIR. With BuildKit, the USER owns it."""
        draft = self._draft_without_command(self._state.history_text)
        if await self._use_cached(draft, is_constant=True):
            return
        config, files, owner = self._state.config, self._tools.files, None
        if self._tools.request.is_buildkit:
            with suppress(InvalidArgument):  # /etc/passwd may be copied in later
                owner = await buildkit_copy.find_owner(files, self.image, config.user)
        async with files.mount_image(self.image) as mounted:
            await mounted.make_directory(config.working_dir, owner)
            await self._commit(draft, mounted)

    async def _run_command(self, instruction: Instruction) -> None:
        if not self._tools.request.is_buildkit:
            for flag in instruction.flags:
                raise Unimplemented(_NEEDS_BUILDKIT.format(flag=flag))
        config = self._state.config
        known = self._build_args.variables(config_instructions.variables_of(config))
        expander = self._build_args.expander
        options = await asyncio.to_thread(
            parse_run_options,
            instruction,
            lambda text: expander.expand(text, known, self._escape),
        )
        self._check_entitlement(options)
        async with self._tools.mounts.open(options) as mounts:
            await self._run_with_mounts(instruction, options, mounts)

    def _check_entitlement(self, options: RunOptions) -> None:
        """Reject `--network=host` unless the client grants the entitlement."""
        if options.network == "host" and _HOST_NETWORK not in self._tools.request.entitlements:
            raise PermissionDenied(
                f"RUN --network=host needs the entitlement {_HOST_NETWORK}: build with --allow"
                f" {_HOST_NETWORK}"
            )

    async def _run_with_mounts(
        self, instruction: Instruction, options: RunOptions, mounts: OpenMounts
    ) -> None:
        config = self._state.config
        command = config_instructions.command_line(config, instruction)
        variables = self._build_args.environment(config.env or ())
        known_time = time_variable(self._epoch, (*(config.env or ()), *variables))
        history_args = self._build_args.for_history(variables)
        recorded = (f"|{len(history_args)}", *history_args, *command) if variables else command
        scripts = instruction.documents
        texts = (script.content for script in scripts)
        draft = self._draft(
            (*options.written, *mounts.digests, *recorded, *texts),
            (options, command, history_args, _visible_options(self._tools.request.host_config)),
        )
        if await self._use_cached(draft):
            return
        if self.image is None:
            raise InvalidArgument(
                "there is nothing to run: the stage is from scratch and empty"
            )
        times = command_times(self._epoch, self._tools.clock.now())
        async with mounts.make(self.image, config.working_dir) as made:
            made = await add_script(made, scripts, self._tools.files.new_directory())
            with _advising_emulator(self.image):
                container = await self._tools.containers.run(
                    self.image_id,
                    config,
                    command,
                    (*variables, *known_time),
                    made,
                    options.network,
                )
        async with self._tools.containers.layer(container, times) as (layer, written):
            await self._make_image(draft, layer, written)

    async def _copy_files_with_options(self, instruction: Instruction) -> None:
        """Run an ADD or COPY with BuildKit's semantics."""
        target, files = instruction.words[-1], self._tools.files
        async with buildkit_copy.find_sources(
            files, instruction, self._tools.request.client
        ) as sources:
            for warning in sources.warnings:
                await self._tools.output.warn(warning)
            draft = self._draft_without_command(
                f"{instruction.name} {sources} in {target} ", _copy_options(instruction)
            )
            if await self._use_cached(draft):
                return
            name = instruction.flags.get("chown", "")
            owner = await buildkit_copy.find_owner(files, self.image, name)
            # With `--link`, files are layered on top regardless of the image's content.
            is_linked = instruction.flags.get("link") == "true"
            async with files.mount_image(None if is_linked else self.image) as mounted:
                path = destination(self._state.config.working_dir, target)
                await self._copy(draft, mounted, await sources.prepare(mounted, path, owner))

    async def _copy_files(self, instruction: Instruction) -> None:
        if self._tools.request.is_buildkit:
            await self._copy_files_with_options(instruction)
            return
        if "chmod" in instruction.flags:
            raise Unimplemented(_NEEDS_BUILDKIT.format(flag="chmod"))
        owner, target = instruction.flags.get("chown", ""), instruction.words[-1]
        files = self._tools.files
        async with files.find_sources(instruction) as sources:
            flag = f"--chown={owner} " if owner else ""
            draft = self._draft_without_command(
                f"{instruction.name} {flag}{sources} in {target} ", _copy_options(instruction)
            )
            if await self._use_cached(draft):
                return
            async with files.mount_image(self.image) as mounted:
                path = destination(self._state.config.working_dir, target)
                await self._copy(draft, mounted, await sources.prepare(mounted, path, owner))

    async def _copy(self, draft: Draft, mounted: MountedImage, copy: Copy) -> None:
        """Copy files, and commit them. If an archive was unpacked, they join its layer."""
        if not mounted.is_changed():
            layers = self._tools.copy_layers
            image = await layers.make(self.image, draft, mounted.root, copy, self._epoch)
            self._add_image(draft, image)
            return
        if copy.items:
            await copy_files(mounted.root, copy, int(self._tools.clock.now().timestamp()))
        await self._commit(draft, mounted)

    async def _use_cached(self, draft: Draft, *, is_constant: bool = False) -> bool:
        """Continue from a cached image if the cache has one for this step.

        The classic builder's `--no-cache` rebuilds every step, even one that `is_constant`.
        """
        self._tools.config_limit.check(self.image, draft)
        is_buildkit = self._tools.request.is_buildkit
        if is_buildkit:
            await self._step_end.enter_async_context(self._tools.step_lock(draft))
        cached = await self._tools.cache.find(
            self.image, draft, is_constant=is_constant and is_buildkit
        )
        if cached is None:
            return False
        added = len(cached.layers) - (len(self.image.layers) if self.image else 0)
        if added > self._tools.copy_layers.max_layers(self.image):
            return False  # a shorter Dockerfile had room for that many
        self._set_image(cached)
        self.is_cached = True
        await self._tools.output.write(" ---> Using cache\n")
        return True

    async def _commit(self, draft: Draft, mounted: MountedImage) -> None:
        """Commit the mounted image's changes. The mount cannot be used afterwards."""
        async with mounted.layer(self._epoch) as layer:
            await self._make_image(draft, layer, mounted.written_files(self._epoch))

    async def _make_image(
        self,
        draft: Draft,
        layer: AsyncIterable[bytes] | None,
        written: WrittenFiles | None = None,
    ) -> None:
        self._add_image(draft, await self._tools.maker.make(draft, layer, written=written))

    def _add_image(self, draft: Draft, image: Image) -> None:
        self._tools.cache.add(draft, image)
        self._set_image(image)

    def _set_image(self, image: Image) -> None:
        self.image = image
        self._tools.keep_image(image)

    def _draft_without_command(self, text: str, inputs: object = None) -> Draft:
        """Describe the image for a non-RUN instruction, shown as `#(nop)` in history."""
        shell = config_instructions.shell_of(self._state.config)
        return self._draft((*shell, f"#(nop) {text}"), inputs)

    def _draft(self, command: Sequence[str], inputs: object) -> Draft:
        """Describe the image that a step will create; `inputs` go into its cache key."""
        state, is_buildkit = self._state, self._tools.request.is_buildkit
        step = {**image_config(state.config), "Cmd": command}
        platform = platform_of(self.image) if self.image is not None else self._tools.platform
        stage = (image_config(state.config), state.author, platform, is_buildkit, self._epoch)
        return Draft(
            config=state.config,
            base=self.image_id,
            platform=self._tools.platform,
            author=state.author,
            created_by=" ".join(command),
            created=creation_time(self._epoch),
            is_cache=is_buildkit,
            step=step,
            cache_key=step_key(stage, command, inputs),
        )


def _copy_options(instruction: Instruction) -> object:
    """Return an ADD's or COPY's flags for its cache key, omitting the stage's name."""
    return {**instruction.flags, "from": "from" in instruction.flags}


def _visible_options(host: HostConfig) -> object:
    """Return the build options that affect commands, for their cache keys.

    Names of networks are left out: CI systems create a new network for each job.
    """
    network = host.network_mode if host.network_mode in ("host", "none") else ""
    ulimits = sorted((ulimit.name, ulimit.soft, ulimit.hard) for ulimit in host.ulimits or ())
    return network, sorted(host.extra_hosts or ()), ulimits, host.shm_size


def _initial_config(image: Image | None) -> ContainerConfig:
    """Return the configuration that a stage starts with: the base image's, and a PATH."""
    config = config_of_image(image) if image is not None else ContainerConfig()
    if "PATH" in config_instructions.variables_of(config):
        return config
    return replace(config, env=(*(config.env or ()), config_instructions.DEFAULT_PATH))


@contextmanager
def _advising_emulator(image: Image) -> Iterator[None]:
    """Explain a failed command if this host cannot run the programs of the image."""
    try:
        yield
    except CommandFailed as error:
        if advice := emulator_advice(platform_of(image)):
            raise CommandFailed(f"{error}. {advice}", error.exit_code) from error
        raise
