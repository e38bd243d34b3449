"""Asks the nodes which known program a service runs, and what its volumes hold."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from manager.agents.node_queries import AskAgent
from manager.apps.intents.kinds import Restore, Scale
from manager.apps.plan.databases.evidence import Evidence, login_for
from manager.apps.plan.databases.sites import sites_of
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.services.spec_entries import container_of
from manager.apps.volumes.bind_volumes import nodes_with
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.scheduler.volume_claims import meets_constraints
from manager.state.source_grants import granted_paths
from manager.state.view import View, is_lost
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.node_checks.volume_content import Content, VolumeContent
from shoal.model.defaults import image_of
from shoal.model.objects import Node
from shoal.model.programs.image_launch import ImageLaunch
from shoal.model.programs.recognition import (
    data_directories,
    recognized_programs,
    with_programs,
)
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import Storage, data_mounts, with_pinned_data
from shoal.model.volumes.database_mounts import database_mounts

_SAMPLED_NODES = 3
"""How many copies of a global service's files are searched for a program."""


class Recognized(NamedTuple):
    """The names of programs by mount path. `is_complete` if the nodes have answered."""

    programs: Mapping[str, str]
    is_complete: bool


class Recognizer:
    """The queries of one plan. `view` is the cluster before it, and `after` has its changes."""

    def __init__(
        self, view: View, after: View, operations: ClusterOperations, ask: AskAgent
    ) -> None:
        self._view = view
        self._after = after
        self._operations = operations
        self._evidence = Evidence(operations.me, ask)
        self._images: dict[str, ImageLaunch | None] = {}
        self._reading = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def image(self, step: ServiceStep, spec: ServiceSpec) -> ImageLaunch | None:
        """Return the configuration of a step's old or new image; None if it was not read."""
        name = image_of(spec)
        async with self._reading[name]:
            if name not in self._images:
                node = self._node_with_image(step)
                login = login_for(self._view, self._operations.sealer, step, spec)
                found = await self._evidence.image(node, name, login) if node else None
                self._images[name] = found
        return self._images[name]

    def _node_with_image(self, step: ServiceStep) -> Node | None:
        allowed = (node for node in self._view.nodes() if meets_constraints(step.spec, node))
        nodes = [site.node for site in sites_of(self._after, step)]
        nodes += sorted(allowed, key=lambda node: node.id != self._operations.me)
        return min(nodes, key=is_lost, default=None)

    async def content(self, step: ServiceStep, path: str, storage: Storage) -> Content:
        """Return what the copies of a mount's files hold; unknown unless all nodes answer."""
        answers = await self._read(self._nodes_with(step, storage), path, storage, whole=True)
        found = (answer.content if answer else Content.OTHER for answer in answers)
        return max(found, default=Content.OTHER)

    async def programs(self, step: ServiceStep, spec: ServiceSpec) -> Recognized:
        """Return the programs in the mounts of a step's old or new spec.

        No node is asked if the spec itself shows a known program's directory.
        """
        plain = with_pinned_data(with_programs(spec, {}))
        mounts = data_mounts(plain)
        if not mounts or database_mounts(plain):
            return Recognized({}, is_complete=True)
        image = await self.image(step, spec)
        found = data_directories(container_of(spec), image or ImageLaunch(), mounts)
        is_complete = image is not None
        if found:
            return Recognized(found, is_complete)
        reads = (
            self._read(self._nodes_with(step, one)[:_SAMPLED_NODES], path, one, whole=False)
            for path, one in mounts.items()
        )
        for path, answers in zip(mounts, await run_all(reads), strict=True):
            is_complete &= None not in answers
            if names := [answer.program for answer in answers if answer and answer.program]:
                found[path] = names[0]
        return Recognized(found, is_complete)

    async def _read(
        self, nodes: Iterable[Node], path: str, storage: Storage, *, whole: bool
    ) -> list[VolumeContent | None]:
        """A deployer gets no information about host paths, except about granted ones."""
        is_hidden = storage.type == "bind" and caller_is_limited()
        if is_hidden and storage.source not in granted_paths(self._view, current_caller()):
            return [None]
        reads = (self._evidence.content(node, storage, path, whole=whole) for node in nodes)
        return list(await run_all(reads))

    def _nodes_with(self, step: ServiceStep, storage: Storage) -> list[Node]:
        view = self._view
        if "{{" in storage.source:
            return []
        if storage.type == "volume":
            return nodes_with(view, storage.source)
        ids = {site.node.id for site in sites_of(self._after, step)}
        for service in view.services():
            if storage in data_mounts(service.spec).values():
                tasks = view.tasks_of_service(service.id)
                ids.update(task.node_id for task in tasks if task.node_id)
        return [node for node in view.nodes() if node.id in ids]


async def newly_recognized(
    recognizer: Recognizer, target: Target, steps: Iterable[ServiceStep]
) -> dict[str, Mapping[str, str]]:
    """Return the programs of the changing services whose label should be another.

    A service that stays as it is keeps its label, so that an unchanged project changes nothing.
    """
    if isinstance(target.intent, Scale | Restore):
        return {}
    changing = [step for step in steps if step.action not in (Action.KEEP, Action.REMOVE)]
    answers = await run_all(recognizer.programs(step, step.spec) for step in changing)
    changed: dict[str, Mapping[str, str]] = {}
    for step, (programs, is_complete) in zip(changing, answers, strict=True):
        known, mounts = recognized_programs(step.spec), data_mounts(with_pinned_data(step.spec))
        kept = {} if is_complete else {path: known[path] for path in known if path in mounts}
        if (found := {**kept, **programs}) != known:
            changed[step.spec.name] = found
    return changed
