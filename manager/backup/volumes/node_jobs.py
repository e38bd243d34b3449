"""Has a node back up one volume, or restore one snapshot. `agent.backups` does the work.

A job lasts as long as its request: cancelling a call stops the job, and the node cleans up.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from functools import partial

from msgspec.structs import replace

from manager.agents.agent_http import agent_client
from manager.agents.connector import AgentConnector
from manager.agents.job_streams import SILENT_SECONDS, job_events
from manager.backup.storage.repository import Repository, RepositoryDamaged
from manager.backup.volumes.coming_specs import coming_view
from manager.backup.volumes.dump_services import dump_loader, dump_sources
from manager.cluster_objects.credentials import RegistryLogins
from manager.cluster_objects.image_logins import source_login
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.dispatcher.assignments.builder import DecryptedSecrets
from manager.store.encryption import Sealer
from manager.store.tables import Tables
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.copy_watch import CopyWatch, begin_counting, current_copy, follow_progress
from shoal.common.backup.restic import Snapshot
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request
from shoal.model.api.repositories import RepositoryAccess
from shoal.model.api.routes import shoal_routes
from shoal.model.api.routes.route import Route
from shoal.model.apps.data_upgrades import DataSwitch
from shoal.model.apps.versions import short_name
from shoal.model.backups.volume_jobs import (
    MAX_READS,
    BackedUp,
    BackupJob,
    DumpLoader,
    EmptyJob,
    IncompleteSnapshot,
    JobEvent,
    RestoreJob,
    RestoreTestJob,
    Servers,
    Staged,
    SwitchJob,
    Tested,
)
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.volumes.room import FREE_SOME_SPACE
from shoal.model.volumes.snapshot_content import SnapshotContent

Show = Callable[[str], Awaitable[None]]


class StagedRestore:
    """A snapshot that is ready beside its volume. `warnings` are for the user."""

    def __init__(self, client: Client, host: str, staged: Staged) -> None:
        self._client = client
        self._host = host
        self._id = staged.id
        self.warnings = staged.warnings
        self.compared = staged.compared
        self.postgres_versions = staged.postgres_versions
        self._is_swapping = False
        self._has_job_ended = asyncio.Event()

    async def follow(self, events: AsyncIterator[JobEvent]) -> None:
        """Read the job's heartbeats, which also have the progress of the swap."""
        with suppress(ClusterError):  # the swap reports it
            async for event in events:
                if self._is_swapping:
                    follow_progress(event.progress)
        self._has_job_ended.set()

    async def swap(self) -> None:
        """Replace the volume's files in one step; no running container may mount it.

        A missing volume is created, and an outdated copy becomes usable again.
        """
        request = Request("POST", shoal_routes.JOB_SWAP.path(id=self._id))
        self._is_swapping = True
        async with alongside(self._fail_without_node()):
            await self._client.fetch_json(request)
        self._is_swapping = False

    async def _fail_without_node(self) -> None:
        """A swap takes as long as the disk needs, but only on a node that responds."""
        await self._has_job_ended.wait()
        await asyncio.sleep(SILENT_SECONDS)
        raise Unavailable(
            f"node {self._host} did not confirm that it replaced the volume's files"
        )


class NodeJobs:
    """Runs jobs on nodes. Every failure is a `ClusterError` with a message for the user."""

    def __init__(self, view: Tables, agents: AgentConnector, sealer: Sealer) -> None:
        self._view = view
        self._agents = agents
        self._sealer = sealer

    def after_rollout(self, app: str) -> NodeJobs:
        """Return jobs that load dumps with the specs that the app's rollout will write."""
        return NodeJobs(coming_view(self._view, self._sealer, app), self._agents, self._sealer)

    async def back_up(  # noqa: PLR0913 - the keywords are fields of the node's job
        self,
        node: NodeID,
        volume: str,
        repository: Repository,
        tags: Mapping[str, str],
        *,
        as_files: bool = False,
        falls_back: bool = False,
        is_retry: bool = False,
        resumes: bool = False,
    ) -> BackedUp:
        """Save a snapshot: a dump if a database runs on the volume, otherwise its files.

        The node adds the tags of `SnapshotContent`, and `instance`. A snapshot that a
        rewritten file has torn is replaced, if the node expects to do better.
        """

        def job_with(access: RepositoryAccess) -> BackupJob:
            return BackupJob(
                volume=volume,
                access=access,
                tags=tags,
                sources=() if as_files else dump_sources(self._view, node, volume),
                falls_back=falls_back,
                is_retry=is_retry,
                resumes=resumes,
            )

        torn: list[str] = []
        done = await self._save(node, repository, job_with)
        while done.may_repeat and len(torn) + 1 < MAX_READS:
            torn.append(done.snapshot)
            done = await self._save(node, repository, job_with)
        if torn:
            snapshots = await repository.snapshots()
            await repository.forget(s for s in snapshots if s.id.startswith(tuple(torn)))
        return done

    async def _save(
        self,
        node: NodeID,
        repository: Repository,
        job_with: Callable[[RepositoryAccess], BackupJob],
    ) -> BackedUp:
        async with (
            repository.grant(self._agents, node, write=True) as access,
            AsyncExitStack() as request,
        ):
            job = job_with(access)
            try:
                result, _ = await self._run(request, node, shoal_routes.JOB_BACK_UP, job)
            except IncompleteSnapshot as error:
                await repository.record_doubt(error.snapshot)
                raise
        if (done := result.backed_up) is None:
            raise Unavailable(f"node {self._name(node)} reported no snapshot")
        if done.doubts:
            await repository.record_doubt(done.snapshot)
        await repository.record_size(done.snapshot, done.size)
        return done

    @asynccontextmanager
    async def stage_restore(
        self,
        node: NodeID,
        volume: str,
        repository: Repository,
        snapshot: Snapshot,
        *,
        labels: Mapping[str, str],
        way: str = FREE_SOME_SPACE,
        show: Show | None = None,
    ) -> AsyncIterator[StagedRestore]:
        """Restore a snapshot beside a volume, whose services may keep running meanwhile.

        A dump is loaded with the current spec of the service that mounts the volume. At the end
        of the block the node deletes the staged files, or after a swap the replaced ones.

        Args:
            node: where the volume is, or is to be.
            volume: its name, which may differ from that in the snapshot.
            repository: has the snapshot.
            snapshot: with its full ID.
            labels: for the volume, if it has to be created.
            way: what to do if the node has no room for it.
            show: gets the node's steps, once it has reported an unusual wait.
        """
        async with AsyncExitStack() as request:
            async with self._restore_job(node, volume, repository, snapshot) as plain:
                job = replace(plain, labels=labels, way=way)
                result, events = await self._run(
                    request, node, shoal_routes.JOB_STAGE, job, show
                )
            if result.staged is None:
                raise Unavailable(f"node {self._name(node)} reported no restored files")
            client = agent_client(self._agents, node)
            staged = StagedRestore(client, self._name(node), result.staged)
            async with alongside(staged.follow(events)):
                yield staged

    async def check_restore(
        self, node: NodeID, volume: str, repository: Repository, snapshot: Snapshot
    ) -> Mapping[str, str]:
        """Have the node read a snapshot's directories, and fetch the images that load it.

        Returns the major versions of PostgreSQL's data directories in it, by path.
        """
        async with (
            self._restore_job(node, volume, repository, snapshot) as job,
            AsyncExitStack() as request,
        ):
            result, _ = await self._run(
                request, node, shoal_routes.JOB_STAGE, replace(job, only_checks=True)
            )
        if result.staged is None:
            raise Unavailable(f"node {self._name(node)} reported no result")
        return result.staged.postgres_versions

    @asynccontextmanager
    async def _restore_job(
        self, node: NodeID, volume: str, repository: Repository, snapshot: Snapshot
    ) -> AsyncIterator[RestoreJob]:
        """Yield a job that can read the repository during the block."""
        content, loader = SnapshotContent.of(snapshot.tags), None
        if content.format is not None:
            loader = dump_loader(self._view, self._node(node), volume, content, self._secrets())
        async with repository.grant(self._agents, node, write=False) as access:
            yield RestoreJob(
                volume=volume,
                access=access,
                snapshot=snapshot.id,
                format=content.format,
                loader=loader,
                size=snapshot.size or 0,
            )

    async def empty(self, node: NodeID, volume: str) -> None:
        """Delete the files of a volume that no container uses; return once the room is free."""
        async with AsyncExitStack() as request:
            await self._run(request, node, shoal_routes.JOB_EMPTY, EmptyJob(volume=volume))

    async def check_switch(self, app: str, switch: DataSwitch) -> Sequence[str]:
        """Have the node check the files and fetch the images; return its warnings.

        The database may still run.
        """
        job = replace(self._switch_job(app, switch), only_checks=True)
        async with AsyncExitStack() as request:
            result, _ = await self._run(request, switch.node_id, shoal_routes.JOB_SWITCH, job)
        return result.staged.warnings if result.staged else ()

    @asynccontextmanager
    async def stage_switch(
        self, app: str, switch: DataSwitch, show: Show
    ) -> AsyncIterator[StagedRestore]:
        """Like `stage_restore`, for the major version that the app's rollout will run."""
        node, job = switch.node_id, self._switch_job(app, switch)
        async with AsyncExitStack() as request:
            result, events = await self._run(request, node, shoal_routes.JOB_SWITCH, job, show)
            if result.staged is None:
                raise Unavailable(f"node {switch.hostname} reported no upgraded files")
            client = agent_client(self._agents, node)
            staged = StagedRestore(client, switch.hostname, result.staged)
            async with alongside(staged.follow(events)):
                yield staged

    def _switch_job(self, app: str, switch: DataSwitch) -> SwitchJob:
        if switch.source:
            return SwitchJob(switch=switch)
        old, new = (jobs.server_of(switch) for jobs in (self, self.after_rollout(app)))
        return SwitchJob(switch=switch, servers=Servers(old=old, new=new))

    def server_of(self, switch: DataSwitch) -> DumpLoader:
        if (service := self._view.service_named(switch.service)) is None:
            raise NotFound(f"service {switch.service} was removed")
        content = SnapshotContent(dumped_by=short_name(service.spec))
        node = self._node(switch.node_id)
        return dump_loader(self._view, node, switch.volume, content, self._secrets())

    async def test_restore(
        self,
        node: NodeID,
        volume: str,
        repository: Repository,
        snapshot: Snapshot,
        writers: Iterable[str],
    ) -> Tested:
        """Restore a snapshot into a scratch directory of the volume's node, and check it.

        `writers` are the services that write to the volume, by their names in the app.
        """
        content, loader = SnapshotContent.of(snapshot.tags), None
        loader_of = partial(dump_loader, self._view, self._node(node), volume)
        servers: dict[str, DumpLoader] = {}
        if content.format is not None:
            try:
                loader = loader_of(content, self._secrets())
            except FailedPrecondition as error:  # a real restore would end here too
                return Tested(failure=str(error))
        for name in writers if loader is None else ():
            with suppress(FailedPrecondition):  # a job, or it only reads
                server = loader_of(SnapshotContent(dumped_by=name), self._secrets())
                servers[server.service] = server
        async with (
            repository.grant(self._agents, node, write=False) as access,
            AsyncExitStack() as request,
        ):
            restore = RestoreJob(
                volume=volume,
                access=access,
                snapshot=snapshot.id,
                format=content.format,
                loader=loader,
            )
            job = RestoreTestJob(
                restore=restore, size=snapshot.size or 0, writers=tuple(servers.values())
            )
            result, _ = await self._run(request, node, shoal_routes.JOB_TEST, job)
        if result.tested is None:
            raise Unavailable(f"node {self._name(node)} reported no result")
        return result.tested

    async def _run(
        self,
        stack: AsyncExitStack,
        node: NodeID,
        route: Route,
        job: BackupJob | EmptyJob | RestoreJob | RestoreTestJob | SwitchJob,
        show: Show | None = None,
    ) -> tuple[JobEvent, AsyncIterator[JobEvent]]:
        """Return a job's result and later events. Its request is open until `stack` closes."""
        shown = ""
        copy = current_copy() or CopyWatch(None)
        copy.volume, copy.node = _volume_of(job), self._name(node)
        events = job_events(self._agents, self._node(node), route, job, JobEvent)
        async for event in await stack.enter_async_context(aclosing(events)):
            if event.incomplete:
                raise IncompleteSnapshot(event.error, event.incomplete)
            if event.blames_repository and route is shoal_routes.JOB_STAGE:
                raise RepositoryDamaged(event.error)
            if event.error:
                raise FailedPrecondition(event.error)
            if event.backed_up or event.staged or event.tested:
                begin_counting()
                copy.step, copy.node = "", copy.node if event.staged else ""
                return event, events
            follow_progress(event.progress)
            # A container's output may follow the colon, and viewers see a stall's step.
            copy.step = event.step.partition(":")[0]
            is_wanted = event.is_delayed or route is not shoal_routes.JOB_STAGE
            if show is not None and is_wanted and event.step != shown:
                shown = event.step
                await show(shown[:1].upper() + shown[1:])
        raise Unavailable(f"node {self._name(node)} ended the job without a result")

    def _secrets(self) -> DecryptedSecrets:
        view, sealer = self._view, self._sealer
        logins, of_source = RegistryLogins(view, sealer), partial(source_login, view, sealer)
        return DecryptedSecrets(logins, partial(secret_bytes, sealer), of_source)

    def _node(self, node: NodeID) -> Node:
        if (found := self._view.node(node)) is None:
            raise NotFound(f"node {node} not found")
        return found

    def _name(self, node: NodeID) -> str:
        return self._node(node).name


def _volume_of(job: BackupJob | EmptyJob | RestoreJob | RestoreTestJob | SwitchJob) -> str:
    if isinstance(job, SwitchJob):
        return job.switch.volume
    return job.restore.volume if isinstance(job, RestoreTestJob) else job.volume
