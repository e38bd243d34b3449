"""The builder's inputs: the options of a build, and a receiver for its output."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

import msgspec

from agent.build.builder.build_client import BuildClient, NoBuildClient
from agent.build.builder.cache.remote_cache import CachedImage
from agent.images.image import Progress
from shoal.model.container import HostConfig
from shoal.model.formats.registry_auth import RegistryAuth


class BuildRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The options of `docker build`.

    Attributes:
        tags: full names for the result.
        build_args: `--build-arg` by name; None if the client has no such variable.
        labels: for the result; they override those of the Dockerfile.
        target: the last stage to build; empty: all.
        use_cache: use the build cache.
        uncached_stages: the stages that bypass the cache.
        group: builds in the same group rebuild a shared step only once; may be empty.
        cache_from: if not empty, only the steps of these images are used as cache.
        cached_images: remote images whose steps are also used as cache.
        pull: pull base images even if they exist locally.
        remove: remove the containers of successful steps.
        always_remove: remove the containers of failed steps, too.
        host_config: resource limits, network and extra hosts for RUN containers.
        platform: of the result; empty: this host's.
        auths: credentials by registry.
        credentials: fetches one registry's credentials from the client, instead of `auths`.
        is_buildkit: the client uses the BuildKit protocol: only the stages that the target
            needs are built, concurrently, and BuildKit-only features are allowed.
        epoch: SOURCE_DATE_EPOCH: the image's creation time, and the cap on its file times.
        client: provides the secrets and SSH agents for `RUN --mount`.
        confined: the caller is a deployer, so commands cannot use the host's network or cgroup.
        entitlements: privileges that the client grants to RUN, such as `network.host`.
    """

    tags: tuple[str, ...] = ()
    build_args: Mapping[str, str | None] = {}
    labels: Mapping[str, str] = {}
    target: str = ""
    use_cache: bool = True
    uncached_stages: tuple[str, ...] = ()
    group: str = ""
    cache_from: tuple[str, ...] = ()
    cached_images: tuple[CachedImage, ...] = ()
    pull: bool = False
    remove: bool = True
    always_remove: bool = False
    host_config: HostConfig = HostConfig()
    platform: str = ""
    auths: Mapping[str, RegistryAuth] = {}
    credentials: Callable[[str], Awaitable[RegistryAuth | None]] | None = None
    is_buildkit: bool = False
    epoch: int | None = None
    client: BuildClient = NoBuildClient()
    confined: bool = False
    entitlements: frozenset[str] = frozenset()


class BuildStep(msgspec.Struct, frozen=True, kw_only=True):
    """One instruction of a Dockerfile in a build.

    Attributes:
        number: counted over the whole build, from 1.
        count: the total number of steps in the build.
        stage: the name of its stage, or `stage-0` and so on; empty before the first FROM, and
            in a Dockerfile with one stage.
        number_in_stage: its position, from 1, among the stage's steps that change files or pull
            an image; 0 for other steps.
        count_in_stage: how many of the stage's steps change files or pull an image.
        text: the instruction as written.
        lines: its first and last line in the Dockerfile.
    """

    number: int
    count: int
    stage: str
    number_in_stage: int
    count_in_stage: int
    text: str
    lines: tuple[int, int]


class BuildOutput(Protocol):
    """Receives the output of a build.

    Implemented in `agent.api.build.handlers` (classic builder) and `agent.build.buildkit`.
    """

    def for_stage(self) -> BuildOutput:
        """Return the output for one stage, whose steps may run concurrently with others."""
        ...

    async def step_started(self, step: BuildStep) -> None:
        """Report the start of a step; all output until its end belongs to it."""
        ...

    async def step_ended(self, *, is_cached: bool = False, error: str = "") -> None:
        """Report the end of a step, with its error if it failed."""
        ...

    async def step_cancelled(self) -> None:
        """Report a step cancelled by another step's failure or a client disconnect."""
        ...

    async def write(self, text: str) -> None:
        """Write a message in the classic builder's format."""
        ...

    async def warn(self, text: str) -> None:
        """Report a warning about the Dockerfile."""
        ...

    async def write_command_output(self, text: str, *, is_error: bool) -> None:
        """Write the output of a RUN command; `is_error` means stderr."""
        ...

    async def stage_built(self, image_id: str) -> None:
        """Report the image of a finished stage."""
        ...

    async def pull_progress(self, step: Progress) -> None:
        """Report the progress of a pull."""
        ...
