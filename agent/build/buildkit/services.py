"""The gRPC services of the BuildKit protocol."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, override

import grpc

from agent.build.builder.cache.usage import BuildCacheUsage
from agent.build.builder.runnable_platforms import runnable_platforms
from agent.build.buildkit.builds import RunningBuilds
from agent.build.buildkit.cache_records import prune_rules, usage_record
from agent.build.buildkit.connections import SessionOffer, Sessions
from agent.build.buildkit.definitions import definition_of
from agent.build.buildkit.errors import BuildFailed, abort
from agent.build.buildkit.options import HOST_GATEWAY_ADDRESS
from agent.build.buildkit.remote_sources import read_file, stat_file
from agent.build.buildkit.solver import Solver
from proto.buildkit import control_pb2, control_pb2_grpc, gateway_pb2, gateway_pb2_grpc
from shoal import __version__
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.engine_http.callers import caller_apps
from shoal.model.access.privileges import refuse_outside
from shoal.model.errors import ClusterError, Unimplemented

_BUILD_ID = "buildkit-controlapi-buildid"
_CAPABILITIES = (
    "solve.base",
    "return",
    "returnmap",
    "proto.refarray",
    "gateway.solve.evaluate",
    "exporter.multiple",
    "exporter.image.annotations",
    "frontend.inputs",
    "reference.output",
    "gateway.evaluate",
    "gc.freespacefilter",
    # For the graphs that `definitions.remote_source_of` reads.
    *("readfile", "statfile", "constraints", "platform", "meta.description", "file.base"),
    *("source.http", "source.git", "source.git.fullurl", "source.git.keepgitdir"),
    *("source.git.httpauth", "source.git.knownsshhosts", "source.git.mountsshsock"),
    *("source.git.subdir", "source.git.checksum", "source.git.skipsubmodules"),
    # Without these, clients would drop such caches silently instead of getting an error.
    *("cache.gha", "cache.s3"),
)
_LABELS = {
    "org.mobyproject.buildkit.worker.moby.host-gateway-ip": HOST_GATEWAY_ADDRESS,
    # Signals to clients that the engine can export archives and caches, and push.
    "org.mobyproject.buildkit.worker.snapshotter": "overlayfs",
}


def _worker() -> Any:
    return control_pb2.WorkerRecord(
        ID="shoal",
        Labels=_LABELS,
        platforms=[
            control_pb2.Platform(
                OS=platform.os, Architecture=platform.architecture, Variant=platform.variant
            )
            for platform in runnable_platforms()
        ],
        BuildkitVersion=_version(),
    )


def _version() -> Any:
    return control_pb2.BuildkitVersion(package="shoal", version=f"v{__version__}")


class _SessionStream:
    """Adapts a `Control.Session` gRPC stream to a `Downstream` byte connection."""

    def __init__(self, context: Any) -> None:
        self._context = context

    async def read(self) -> bytes:
        try:
            message = await self._context.read()
        except grpc.aio.BaseError as error:
            raise ConnectionResetError from error
        return b"" if message is grpc.aio.EOF else bytes(message.data)

    async def write(self, data: bytes) -> None:
        try:
            await self._context.write(control_pb2.BytesMessage(data=data))
        except grpc.aio.BaseError as error:
            raise ConnectionResetError from error


class Control(control_pb2_grpc.ControlServicer):
    """Accepts builds and streams their progress."""

    def __init__(
        self, builds: RunningBuilds, solver: Solver, caches: BuildCacheUsage, sessions: Sessions
    ) -> None:
        self._sessions = sessions
        self._builds = builds
        self._solver = solver
        self._caches = caches

    @override
    async def Solve(self, request: Any, context: Any) -> Any:
        """Respond once the build has finished and its result is exported."""
        with self._builds.add(request) as build:
            try:
                if request.Frontend:
                    facts = await self._solver.build_and_export(build)
                else:
                    result = await build.returned
                    facts = await self._solver.export(build, result) if result else {}
            except ClusterError as error:
                await abort(context, error)
            finally:
                await uninterrupted(self._solver.release(build))
            return control_pb2.SolveResponse(ExporterResponse=facts)

    @override
    async def Status(self, request: Any, context: Any) -> AsyncIterator[Any]:
        try:
            build = await self._builds.find(request.Ref)
        except ClusterError as error:
            await abort(context, error)
        async for update in build.updates.read():
            yield update

    @override
    async def Session(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        try:
            offer = SessionOffer.from_headers(context.invocation_metadata())
        except ClusterError as error:
            await abort(context, error)
        await self._sessions.serve(_SessionStream(context), offer)

    @override
    async def ListenBuildHistory(self, request: Any, context: Any) -> None:  # type: ignore[override]
        await abort(
            context, Unimplemented("buildx history is not supported: builds are not recorded")
        )

    @override
    async def ListWorkers(self, request: Any, context: Any) -> Any:
        return control_pb2.ListWorkersResponse(record=[_worker()])

    @override
    async def Info(self, request: Any, context: Any) -> Any:
        return control_pb2.InfoResponse(buildkitVersion=_version())

    @override
    async def DiskUsage(self, request: Any, context: Any) -> Any:
        try:
            _check_sees_all_caches()
            found = await self._caches.usage(request.filter)
        except ClusterError as error:
            await abort(context, error)
        return control_pb2.DiskUsageResponse(record=[usage_record(cache) for cache in found])

    @override
    async def Prune(self, request: Any, context: Any) -> AsyncIterator[Any]:
        """Remove unused build caches, and yield their records."""
        try:
            _check_sees_all_caches()
            removed = await self._caches.prune(prune_rules(request))
        except ClusterError as error:
            await abort(context, error)
        for cache in removed:
            yield usage_record(cache)


class Gateway(gateway_pb2_grpc.LLBBridgeServicer):
    """BuildKit's gateway API, for clients such as buildx that drive the build themselves."""

    def __init__(self, builds: RunningBuilds, solver: Solver) -> None:
        self._builds = builds
        self._solver = solver

    @override
    async def Ping(self, request: Any, context: Any) -> Any:
        capabilities = [gateway_pb2.APICap(ID=name, Enabled=True) for name in _CAPABILITIES]
        return gateway_pb2.PongResponse(
            FrontendAPICaps=capabilities, LLBCaps=capabilities, Workers=[_worker()]
        )

    @override
    async def Solve(self, request: Any, context: Any) -> Any:
        try:
            build = await self._builds.find(_build_id(context))
            if not request.Frontend:
                files = gateway_pb2.Ref(id=await self._solver.fetch(build, request.Definition))
                return gateway_pb2.SolveResponse(result=gateway_pb2.Result(ref=files))
            options = dict(request.FrontendOpt)
            inputs = dict(request.FrontendInputs)
            solved = await self._solver.build(build, request.Frontend, options, inputs)
        except ClusterError as error:
            await abort(context, error)
        references = {
            platform: gateway_pb2.Ref(id=image_id, **{"def": definition_of(image_id)})
            for platform, image_id in solved.images.items()
        }
        if len(references) == 1:
            [only] = references.values()
            return gateway_pb2.SolveResponse(ref=only.id, result=gateway_pb2.Result(ref=only))
        result = gateway_pb2.Result(
            refs=gateway_pb2.RefMap(refs=references), metadata=solved.report
        )
        return gateway_pb2.SolveResponse(result=result)

    @override
    async def StatFile(self, request: Any, context: Any) -> Any:
        try:
            root = await self._fetched(request.Ref, context)
            found = await asyncio.to_thread(stat_file, root, request.Path)
        except ClusterError as error:
            await abort(context, error)
        return gateway_pb2.StatFileResponse(stat=found)

    @override
    async def ReadFile(self, request: Any, context: Any) -> Any:
        part = (request.Range.Offset, request.Range.Length)
        try:
            root = await self._fetched(request.Ref, context)
            data = await asyncio.to_thread(read_file, root, request.FilePath, *part)
        except ClusterError as error:
            await abort(context, error)
        return gateway_pb2.ReadFileResponse(Data=data)

    async def _fetched(self, key: str, context: Any) -> Path:
        build = await self._builds.find(_build_id(context))
        if key not in build.fetched:
            raise Unimplemented("clients cannot read a result's files: use --output type=local")
        return build.fetched[key]

    @override
    async def Evaluate(self, request: Any, context: Any) -> Any:
        """Respond immediately: unlike in BuildKit, `Solve` has already built the result."""
        return gateway_pb2.EvaluateResponse()

    @override
    async def Return(self, request: Any, context: Any) -> Any:
        """Record the result that the client has chosen."""
        try:
            build = await self._builds.find(_build_id(context))
        except ClusterError as error:
            await abort(context, error)
        if not build.returned.done():
            if request.HasField("error"):
                failure = BuildFailed(request.error.message, request.error.details)
                build.returned.set_exception(failure)
            else:
                result = request.result
                by_platform = result.refs.refs
                ids = [by_platform[platform].id for platform in sorted(by_platform)]
                single = result.ref.id or result.refDeprecated
                build.returned.set_result([single] if single else ids)
        return gateway_pb2.ReturnResponse()


def _check_sees_all_caches() -> None:
    if caller_apps():
        refuse_outside("this is for", ["the build caches of all apps"])


def _build_id(context: Any) -> str:
    return str(dict(context.invocation_metadata()).get(_BUILD_ID, ""))
