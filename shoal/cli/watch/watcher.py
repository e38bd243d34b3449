"""Keeps the replicas of watched services in sync with local files.

The watcher tracks which files each container has, so a replica that starts later still gets
every change since the build.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from shoal.cli.build.planning import SharedBuild, plan_builds, shared_builds
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.cli.compose.referenced_files import files_for_manager
from shoal.cli.watch.containers import Container
from shoal.cli.watch.rules import REBUILD, RESTART, SYNC, SYNC_RESTART, Rule
from shoal.cli.watch.snapshots import Snapshot, changes_between, take_snapshot
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError, Unavailable

_Files = Mapping[Rule, Snapshot]
_PAUSE_SECONDS, _REPLICAS_SECONDS = 0.25, 2.0
_PEERS_SECONDS = 3 * _PAUSE_SECONDS
"""In this time, the other services of a build notice the same change."""
_PAUSE_PER_SCAN = 4
"""Large trees are polled less often, to use at most a fifth of a CPU."""


class Running(NamedTuple):
    """A service's pinned image, and the names of its live replicas by container id."""

    image: str
    replicas: Mapping[str, str]


class Deployment(NamedTuple):
    """The `shoal deploy` callbacks that the watcher uses.

    Attributes:
        redeploy: builds and deploys services of a project, and prints the result.
        running: looks a service up by its name in the project.
    """

    redeploy: Callable[[Project, Sequence[str]], Awaitable[None]]
    running: Callable[[str], Awaitable[Running]]


async def watch(
    client: Client,
    project: Project,
    rules: Sequence[Rule],
    deployment: Deployment,
    say: Callable[[str], None],
) -> None:
    """Apply the rules until cancelled. Errors are printed and watching continues."""
    for rule in rules:
        say(f"Watching {rule.path} for {rule.service}: {_describe(rule)}")
    names = list(dict.fromkeys(rule.service for rule in rules))
    built = [name for name in names if "build" in project.services[name]]
    queue = _DeployQueue(deployment, shared_builds(plan_builds(project, built)))
    async with asyncio.TaskGroup() as group:
        for name in names:
            own = [rule for rule in rules if rule.service == name]
            watcher = ServiceWatcher(
                client, project, own, Deployment(queue.redeploy, deployment.running), say
            )
            group.create_task(watcher.run(), name=f"watch {name}")


class _DeployQueue:
    """Runs one deploy at a time. Changed services that share a build are deployed together."""

    def __init__(self, deployment: Deployment, builds: Sequence[SharedBuild]) -> None:
        self._deployment = deployment
        self._peers = {name: build.services for build in builds for name in build.services}
        self._deploying = asyncio.Lock()
        self._waiting: dict[str, Project] = {}  # the one with the newest files is last

    async def redeploy(self, changed: Project, services: Sequence[str]) -> None:
        self._waiting |= dict.fromkeys(services, changed)
        peers = {peer for name in services for peer in self._peers.get(name, (name,))}
        async with self._deploying:
            if self._waiting.keys().isdisjoint(services):  # the deploy of a peer had them
                return
            if not peers <= self._waiting.keys():
                await asyncio.sleep(_PEERS_SECONDS)
            names = [name for name in self._waiting if name in peers]
            projects = [self._waiting.pop(name) for name in names]
            await self._deployment.redeploy(projects[-1], names)


def _describe(rule: Rule) -> str:
    notes = [rule.action]
    if not rule.first:
        notes.append("it has no files yet")
    if not rule.action.startswith(SYNC) and (rule.target or rule.initial_sync):
        notes.append("target and initial_sync only apply to sync")
    return "; ".join(notes)


class ServiceWatcher:
    """Applies the watch rules of one service."""

    def __init__(
        self,
        client: Client,
        project: Project,
        rules: Sequence[Rule],
        deployment: Deployment,
        say: Callable[[str], None],
    ) -> None:
        self._client = client
        self._project = project
        self._rules = rules
        self._deployment = deployment
        self._say = say
        self._name = rules[0].service
        self._handled: _Files = {rule: rule.first for rule in rules}
        self._in_image: _Files = self._handled
        self._in_containers: dict[str, dict[Rule, Snapshot]] = {}
        self._failed: dict[str, _Files] = {}

    async def run(self) -> None:
        """Poll files. Apply changes once they settle, or at the periodic replica check."""
        seen, due, problem = self._handled, monotonic(), ""
        while True:
            started, pause = monotonic(), _REPLICAS_SECONDS
            try:
                before, seen = seen, await asyncio.to_thread(self.scan)
                pause = max(_PAUSE_SECONDS, _PAUSE_PER_SCAN * (monotonic() - started))
                if before == self._handled != seen:
                    due = monotonic() + _REPLICAS_SECONDS  # more changes may follow
                if before == seen != self._handled or monotonic() >= due:
                    await self.apply(seen)
                    due, problem = monotonic() + _REPLICAS_SECONDS, ""
            except (ClusterError, OSError) as error:
                if str(error) != problem:
                    self._say(f"{self._name}: {error}; trying again")
                problem, pause = str(error), _REPLICAS_SECONDS
            await asyncio.sleep(pause)

    def scan(self) -> _Files:
        return {rule: take_snapshot(rule.path, rule.filters) for rule in self._rules}

    async def apply(self, files: _Files) -> None:
        """Sync the service and all its replicas to these snapshots."""
        running = await self._deployment.running(self._name)
        self._note_containers(running)
        actions = {rule.action for rule in self._rules if files[rule] != self._handled[rule]}
        # Mounted files are configs and secrets in the cluster: only a deploy changes them.
        project = self._project
        if actions & {REBUILD, RESTART}:
            own = await asyncio.to_thread(
                files_for_manager, project.document, project.directory
            )
            project = replace(project, files=own)
        self._handled = files
        if REBUILD in actions or project.files != self._project.files:
            self._say(f"{self._name}: files have changed, deploying")
            self._project = project
            await self._deployment.redeploy(project, [self._name])
            old_image, running = running.image, await self._deployment.running(self._name)
            if running.image != old_image:
                self._in_image = files
            self._note_containers(running)
        await run_all(
            self._update(container_id, name, files)
            for container_id, name in running.replicas.items()
            if self._failed.get(container_id) != files
        )

    def _note_containers(self, running: Running) -> None:
        known = self._in_containers
        self._in_containers = {
            container_id: known.get(container_id) or self._at_start()
            for container_id in running.replicas
        }
        self._failed = {
            key: files for key, files in self._failed.items() if key in running.replicas
        }

    def _at_start(self) -> dict[Rule, Snapshot]:
        """Return the file snapshots that a new container is assumed to start with."""
        found = {rule: self._handled[rule] for rule in self._rules if rule.action == RESTART}
        for rule in self._rules:
            if rule.action.startswith(SYNC):
                found[rule] = {} if rule.initial_sync else self._in_image[rule]
        return found

    async def _update(self, container_id: str, name: str, files: _Files) -> None:
        def say(text: str) -> None:
            self._say(f"{name}: {text}")

        container = Container(self._client, container_id, say)
        has = self._in_containers[container_id]
        changed = [rule for rule in has if has[rule] != files[rule]]
        try:
            for rule in changed:
                if rule.action != RESTART:
                    changes = changes_between(has[rule], files[rule], rule.path)
                    await container.sync(rule, changes)
                    written, removed = len(changes.written), len(changes.removed)
                    say(f"synced {rule.target}: {written} written, {removed} removed")
            if any(rule.action in (RESTART, SYNC_RESTART) for rule in changed):
                await container.restart()
                say("restarted")
            for rule in changed:
                if rule.command is not None:
                    await container.run(rule.command)
        except Unavailable as error:
            say(f"{error}; trying again")
        except (ClusterError, OSError) as error:
            say(f"{error}; trying again after the next change")
            self._failed[container_id] = files
        else:
            has.update({rule: files[rule] for rule in changed})
