"""Builds a Dockerfile from a client's files, and exports the result."""

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from agent.build.builder.builder import Builder
from agent.build.builder.context import Context
from agent.build.builder.request import BuildRequest
from agent.build.buildkit.builds import RunningBuild
from agent.build.buildkit.cache_export import CacheExporter
from agent.build.buildkit.cache_import import open_caches
from agent.build.buildkit.cache_options import parse_cache_places
from agent.build.buildkit.check_report import check_report
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.connections import Sessions
from agent.build.buildkit.contexts import BuildInput
from agent.build.buildkit.definitions import remote_source_of
from agent.build.buildkit.errors import failed_in_dockerfile
from agent.build.buildkit.exporters import Exporter
from agent.build.buildkit.image_contexts import ImageContexts
from agent.build.buildkit.kept_contexts import KeptContexts
from agent.build.buildkit.options import parse_options
from agent.build.buildkit.outputs import check_several_platforms, parse_outputs
from agent.build.buildkit.remote_sources import NO_POLICIES, fetch_source
from agent.images.push import Pusher
from agent.images.store import ImageStore
from shoal.common.engine_http.callers import caller_apps
from shoal.common.random_values import new_hex_id
from shoal.model.access.privileges import refuse_outside
from shoal.model.dockerfile.stages import WrongInstruction
from shoal.model.errors import ClusterError, Unimplemented
from shoal.model.formats.image_reference import parse_reference

_FRONTEND = "dockerfile.v0"
_KEPT_RESULTS = 500


class Solved(msgspec.Struct, frozen=True):
    """The ids of a build's images by platform, or the report of a check."""

    images: Mapping[str, str] = {}
    report: Mapping[str, bytes] = {}


class Solver:
    """Runs BuildKit solve requests with Shoal's builder."""

    def __init__(
        self,
        builder: Builder,
        images: ImageStore,
        sessions: Sessions,
        *,
        confined: bool = False,
    ) -> None:
        self._confined = confined
        self._builder = builder
        self._images = images
        self._sessions = sessions
        self._results: deque[str] = deque(maxlen=_KEPT_RESULTS)
        pusher = Pusher(images)
        self._exporter = Exporter(builder, images, pusher)
        self._cache_exporter = CacheExporter(images, pusher)

    async def build(
        self,
        build: RunningBuild,
        frontend: str,
        attributes: Mapping[str, str],
        inputs: Mapping[str, Any] = {},
    ) -> Solved:
        """Build an image for each platform. The images are kept at least until `release`.

        `inputs` are the results of other builds, as in `parse_options`.

        Raises:
            Unimplemented: the client requests an unsupported feature.
            ClusterError: a step has failed.
        """
        _check_request(build.request, frontend, attributes)
        outputs = parse_outputs(build.request)
        options = parse_options(attributes, inputs)
        if len(options.platforms) > 1 and not options.is_check:
            check_several_platforms(outputs)
        epochs = [output.epoch for output in outputs if output.epoch is not None]
        session = await self._session_of(build)
        request = replace(
            options.request,
            epoch=(*epochs, options.request.epoch)[0],
            credentials=session.credentials,
            client=session,
            confined=self._confined,
            entitlements=frozenset(build.request.Entitlements),
        )
        names = sorted(
            {parse_reference(name).name for output in outputs for name in output.names}
        )
        images = ImageContexts(self._images, self._results, partial(self._keep, build))
        async with self._builder.temporary_directory() as work, AsyncExitStack() as stack:
            caches = self._builder.cache_mounts
            kept = KeptContexts(caches, stack, names, use_cache=request.use_cache)
            given = BuildInput(options, self._sessions, session, kept, work, build.progress)
            files = await given.main_context()
            if build.request.SourcePolicySession:
                await given.check_policy()
            if options.is_check:
                report = await asyncio.to_thread(check_report, files, request.build_args)
                return Solved(report=report)
            built, here = {}, str(self._images.platform(None))
            # Build the native platform last, so that base image tags end up pointing to it.
            for platform in sorted(options.platforms, key=lambda each: each == here):
                named = await given.named_contexts(images, str(self._images.platform(platform)))
                built[platform] = await self._build_image(
                    build,
                    session,
                    replace(request, platform=platform),
                    replace(files, named=named),
                )
        return Solved(built)

    async def build_and_export(self, build: RunningBuild) -> dict[str, str]:
        """Build and export without the gateway API; return the exporter response."""
        request = build.request
        solved = await self.build(build, request.Frontend, dict(request.FrontendAttrs))
        return await self.export(build, list(solved.images.values())) if solved.images else {}

    async def _build_image(
        self, build: RunningBuild, session: ClientSession, request: BuildRequest, files: Context
    ) -> str:
        places = parse_cache_places("--cache-from", build.request.Cache.Imports)
        async with self._builder.temporary_directory() as work, AsyncExitStack() as stack:
            if request.use_cache:
                platform = self._images.platform(request.platform)
                cached_images = await open_caches(
                    stack, places, platform, session, self._images.registries, build.progress
                )
                request = replace(request, cached_images=cached_images)
            try:
                image = await self._builder.build(request, files, work, build.progress)
            except WrongInstruction as error:
                raise failed_in_dockerfile(error, files, error.lines) from error
            except ClusterError as error:
                raise failed_in_dockerfile(error, files, build.updates.failed_lines) from error
            for image_id in {image.id, *build.updates.stage_images}:
                self._keep(build, image_id)
        self._results.append(image.id)
        return image.id

    async def fetch(self, build: RunningBuild, definition: Any) -> str:
        """Fetch remote files for the client to read. Return their id in `build.fetched`."""
        source, key = remote_source_of(definition), new_hex_id()
        session = await self._session_of(build)
        async with AsyncExitStack() as stack:
            work = await stack.enter_async_context(self._builder.temporary_directory())
            build.fetched[key] = await fetch_source(source, work / "files", session)
            if not build.has_ended:
                build.directories.push_async_exit(stack.pop_all())
        return key

    async def _session_of(self, build: RunningBuild) -> ClientSession:
        return build.session or await self._sessions.find(build.request.Session)

    def _keep(self, build: RunningBuild, image_id: str) -> None:
        if not build.has_ended:  # otherwise nothing would release it
            owner = new_hex_id()
            self._images.acquire(image_id, owner)
            build.image_owners.append(owner)

    async def export(self, build: RunningBuild, image_ids: Sequence[str]) -> dict[str, str]:
        """Export a result to the requested outputs, and return the exporter response."""
        if caller_apps() and not set(image_ids) <= set(self._results):  # the client names them
            refuse_outside("the build exports", ["an image that it has not built"])
        facts: dict[str, str] = {}
        outputs = parse_outputs(build.request)
        session = await self._session_of(build)
        for output in outputs:
            images = [self._images.find(image_id) for image_id in image_ids]
            facts |= await self._exporter.export(build, session, output, images)
        for place in parse_cache_places("--cache-to", build.request.Cache.Exports):
            stages = build.updates.stage_images if place.has_all_stages else ()
            images = [
                self._images.find(image_id) for image_id in dict.fromkeys((*image_ids, *stages))
            ]
            facts |= await self._cache_exporter.export(place, images, session, build.progress)
        return facts

    async def release(self, build: RunningBuild) -> None:
        """Release a build's images for removal, and delete its temporary files."""
        build.has_ended = True
        for owner in build.image_owners:
            await self._images.release(owner)
        await build.directories.aclose()


def _check_request(request: Any, frontend: str, attributes: Mapping[str, str]) -> None:
    """Reject unsupported frontends, policies and cache exports before building."""
    # With this argument, clients request a frontend image; the parser checks which one.
    has_syntax = frontend == "gateway.v0" and attributes.get("build-arg:BUILDKIT_SYNTAX")
    if frontend != _FRONTEND and not has_syntax:
        raise Unimplemented(f"the frontend {frontend} is not supported: use {_FRONTEND}")
    if request.SourcePolicy:
        raise Unimplemented(NO_POLICIES)
    parse_cache_places("--cache-to", request.Cache.Exports)
