"""Runs one build: opens its session, requests it, and follows its progress."""

import asyncio
import contextlib
import platform
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any

import grpc

from proto.buildkit import (
    content_pb2_grpc,
    control_pb2,
    control_pb2_grpc,
    filesync_pb2_grpc,
    secrets_pb2_grpc,
    ssh_pb2_grpc,
)
from shoal.cli.build.caches import Caches
from shoal.cli.build.connections import build_channel, session_server
from shoal.cli.build.credential_services import LoginService, SecretService
from shoal.cli.build.events import BuildEvent, BuildFailed, BuildWarning
from shoal.cli.build.file_service import FileService
from shoal.cli.build.local_inputs import private_patterns, read_secrets, served_directories
from shoal.cli.build.progress import Progress
from shoal.cli.build.settings import BuildSettings
from shoal.cli.build.solve_request import directory_name, needs_worker, solve_request
from shoal.cli.build.ssh_service import SshService, ssh_agents
from shoal.cli.client.api import Client
from shoal.cli.client.command import socket_directory
from shoal.cli.compose.project import Project
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.random_values import new_hex_id
from shoal.model.dockerfile.build_protocol import BUILD_GROUP
from shoal.model.errors import CODE_METADATA, ClusterError, ErrorCode


class ImageBuild:
    """The build of one service's image."""

    def __init__(
        self,
        client: Client,
        project: Project,
        service: str,
        settings: BuildSettings,
        report: Callable[[BuildEvent], None],
    ) -> None:
        self._client = client
        self._project = project
        self._service = service
        self._settings = settings
        self._report = report
        self._id = new_hex_id()
        self._progress = Progress()

    async def run(self, images: Mapping[str, str], group: str) -> str:
        """Build the image and return its ID.

        `images` has the image IDs of services used as contexts.

        `group` identifies builds that run their shared steps only once; a single one has none.

        Raises:
            BuildFailed: for any reason.
        """
        try:
            with socket_directory() as work:
                return await self._build(work, images, group)
        except grpc.aio.AioRpcError as error:
            raise self._failure(error) from error
        except UnicodeEncodeError as error:
            raise BuildFailed(self._service, "a variable is not UTF-8 text") from error
        except (ClusterError, OSError) as error:
            raise BuildFailed(self._service, str(error)) from error

    def _failure(self, error: grpc.aio.AioRpcError) -> BuildFailed:
        sent = dict(tuple(error.trailing_metadata() or ()))
        reason = error.details() or error.code().name
        code = str(sent.get(CODE_METADATA, ""))
        if error.code() == grpc.StatusCode.UNAVAILABLE and not sent:
            reason = f"the connection to {self._client.url} was lost"
            code = ErrorCode.UNREACHABLE
        return BuildFailed(self._service, reason, self._progress.last_lines).with_code(code)

    async def _build(self, work: Path, images: Mapping[str, str], group: str) -> str:
        caches = await asyncio.to_thread(Caches, self._settings, self._project.directory)
        for warning in caches.warnings:
            self._report(BuildWarning(warning))
        async with self._connected(work, caches) as channel:
            control: Any = control_pb2_grpc.ControlStub(channel)
            worker = control_pb2.WorkerRecord()
            if needs_worker(self._settings):  # it takes a round trip
                worker = (await control.ListWorkers(control_pb2.ListWorkersRequest())).record[0]
            request = solve_request(self._settings, images, worker, platform.node())
            request.Ref = request.Session = self._id
            if group:
                request.FrontendAttrs[BUILD_GROUP] = group
            request.Cache.CopyFrom(caches.options)
            if len(self._settings.platforms) > 1:
                chosen = request.FrontendAttrs["platform"]
                self._report(BuildWarning(f"build.platforms: only {chosen} is built"))
            solving = control.Solve(request)
            # The status stream ends with the build, so it is complete before any error is
            # raised.
            async for update in control.Status(control_pb2.StatusRequest(Ref=self._id)):
                for event in self._progress.events(update):
                    self._report(event)
            facts = (await solving).ExporterResponse
        await asyncio.to_thread(caches.finish, facts)
        return str(facts["containerimage.config.digest"])

    @contextlib.asynccontextmanager
    async def _connected(self, work: Path, caches: Caches) -> AsyncIterator[grpc.aio.Channel]:
        """Serve the build's session, and yield the channel to the builder."""
        settings, project = self._settings, self._project
        directories = await uninterrupted(asyncio.to_thread(served_directories, settings, work))
        private = await asyncio.to_thread(private_patterns, directories, project)
        files = FileService(directories, private)
        secrets = SecretService(await asyncio.to_thread(read_secrets, settings, project))
        key = directory_name(f"{platform.node()}:{settings.context}")
        async with ssh_agents(settings.ssh, project.environment, work) as agents:
            server = session_server()
            filesync_pb2_grpc.add_FileSyncServicer_to_server(files, server)
            filesync_pb2_grpc.add_AuthServicer_to_server(
                LoginService(project.environment), server
            )
            secrets_pb2_grpc.add_SecretsServicer_to_server(secrets, server)
            ssh_pb2_grpc.add_SSHServicer_to_server(SshService(agents), server)
            content_pb2_grpc.add_ContentServicer_to_server(caches, server)
            async with build_channel(self._client, server, work, self._id, key) as channel:
                yield channel
