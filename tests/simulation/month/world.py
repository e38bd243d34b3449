"""A cluster that is left running: one manager that never restarts, and real agents.

An idle cluster's heartbeats and polls would take hours of processor time in a month, so they
are made rare. Everything that a change or a schedule triggers happens as in the product.
"""

import asyncio
import json
from functools import partial
from types import SimpleNamespace
from typing import override

from msgspec.structs import replace

from manager.api.app import cluster_api
from manager.automation.git import polling
from manager.backup.definitions.saving import DefinitionBackups
from manager.backup.images.tools import ImageTools
from manager.backup.volume_controller import VolumeBackups
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.storages import Storages
from manager.images import copies
from manager.orchestration.control_loop.table import TABLE
from manager.store import feed, leader_lease
from manager.store.lease import SHORT_TTL
from shoal import __version__
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.server import EngineServer
from shoal.common.this_release import OWN_RELEASE
from shoal.model.changes import Group, Update
from shoal.model.ingress.traefik_source import CAPABLE_LABEL
from shoal.model.objects import EngineDescription
from shoal.model.spec.cluster import OrchestrationConfig
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.task import Resources
from tests.doubles.environment import OutsideServices
from tests.doubles.fake_controller import Behaviour
from tests.doubles.git_jobs import GitServer
from tests.simulation.app_model.connections import connect, serving_agent
from tests.simulation.checks import LeaderWrites, UniqueResources
from tests.simulation.components import REAL, Components
from tests.simulation.hosts import Host
from tests.simulation.world import World
from tests.unit.manager.apps.app_cluster import AppCluster
from tests.unit.manager.backup.backed_up_apps import Disks
from tests.unit.manager.backup.defined_apps import Images, Place

POLL_SECONDS = 1800
_PUNCTUAL = ("rollouts", "canaries")
_LIVES = {
    "job": Behaviour(runs=2),
    "failing": Behaviour(runs=2, exit_code=1),
    "crash": Behaviour(runs=1, exit_code=1),
}


def poll_rarely(patch):
    """Slow down the polls that are no controller's."""
    patch.setattr(leader_lease, "sleep_until_renewal", partial(asyncio.sleep, POLL_SECONDS))
    patch.setattr(polling, "POLL_SECONDS", POLL_SECONDS)
    patch.setattr(copies, "_CHECK_SECONDS", 24 * 3600)
    patch.setattr(feed, "RELIST_SECONDS", 24 * 3600)


def _stretched(ttl):
    """Lengthen the leases that are renewed, but not those with which records expire."""
    return ttl * POLL_SECONDS if ttl in (SHORT_TTL, leader_lease.ALONE_TTL) else ttl


def _behaviour(task):
    return _LIVES.get(task.container.image.partition(":")[0], Behaviour())


class _Outside(OutsideServices):
    """A registry, a git server, a backup storage, and agents' APIs that know no volumes."""

    def __init__(self, send_syn):
        super().__init__(send_syn)
        self.storage = Place()
        self.registry = self.run_git_job = None

    @override
    def environment(self, *parts):
        made = super().environment(
            *parts, ask_agent=self._answer, run_git_job=lambda job: self.run_git_job(job)
        )
        made.backups.open_volumes = self.storage.opened
        return made

    @override
    def agents(self, _manager):
        return SimpleNamespace(connect=serving_agent(self._answer))

    async def _answer(self, node, path, headers):
        if path.partition("?")[0] == "/volumes":
            return 200, json.dumps({"Volumes": []}).encode()
        if path.startswith("/shoal/review-files/"):
            return 204, b""
        return await self.registry.answer(node, path, headers)


class LastingWorld(World):
    """Runs `script`, which gets the world once its manager's API is served."""

    outside: _Outside

    def __init__(self, script, group):
        rows = [row for row in REAL.controllers if row.name != "node copies"]  # needs a host
        components = Components(controllers=[self._adapted(row) for row in rows])
        super().__init__(1, TABLE, components, group)
        self._script = script
        self.manager_nodes = self.manager_nodes[:1]
        self.network.on_assignments = lambda *_: None
        grant = self.etcd.lease_grant
        self.etcd.lease_grant = lambda ttl, member: grant(_stretched(ttl), member)

    def _adapted(self, row):
        builds = {"volume backups": self._volumes, "definition backups": self._definitions}

        def build(manager, context):
            reconcile = builds.get(row.name, row.build)(manager, context)

            async def rarely():
                pause = await reconcile()
                return pause if pause is None or pause < 2 else max(pause, POLL_SECONDS)

            return reconcile if row.name in _PUNCTUAL else rarely

        return replace(row, build=build)

    def _volumes(self, m, context):
        tools = JobTools(
            memory=m.memory,
            commit=context.commit,
            clock=m.clock,
            storages=Storages(m.memory, m.sealer, self.outside.storage.opened),
            node_jobs=self.disks,
            node_volumes=self.disks,
            checks=m.checks,
            operations=m.operations,
            ask_agent=m.env.ask_agent,
            copies=m.copies,
        )
        return VolumeBackups(tools, context.jobs).reconcile

    def _definitions(self, m, context):
        storages = Storages(m.memory, m.sealer, self.outside.storage.opened)
        tools = ImageTools(m.memory, context.commit, storages, Images(), m.clock, m.copies)
        return DefinitionBackups(tools, m.sealer).reconcile

    @override
    def _prepare(self):
        self.outside = _Outside(self.network.send_syn)
        self.truth.checks = [LeaderWrites(self.truth).check, UniqueResources(self.truth).check]

    @override
    def _node(self, node):
        made = super()._node(node)
        return replace(made, spec=NodeSpec(role=made.spec.role))

    @override
    def _new_host(self, name):
        engine = EngineDescription(
            engine_version=__version__,
            labels={CAPABLE_LABEL: "true"},
            plugins=(OWN_RELEASE,),
        )
        size, rng = Resources(nano_cpus=4 * 10**9, memory_bytes=8 << 30), self._new_rng()
        return Host(name, size, self.network, _behaviour, self, rng, self._group, engine=engine)

    @override
    def container_event(self, node, task, event):
        """The other worlds check containers and assignments."""

    @override
    def received(self, node, assignments):
        """As `container_event`."""

    @override
    async def _come_to_rest(self):
        """Schedules never rest."""

    @override
    async def _turmoil(self):
        (manager,) = self.managers.values()
        self.manager, self.backend = manager, manager.backend
        vars(manager).update(outside=self.outside, write=self._write)  # for `AppCluster`
        self.registry = self.outside.registry = AppCluster(manager, self._group)
        self.disks = Disks(manager)
        await self._configure()
        async with EngineServer(cluster_api(self.backend), identify=forwarded_caller) as server:
            accept = await server.protocol_factory()
            self.api = Client("the manager", lambda: asyncio.sleep(0, connect(accept)))
            self.git = GitServer(manager, self.api, self._group)
            await self._script(self)

    def forget_past(self):
        """Drop what only the substitutes remember, so that it does not count as a leak."""
        for recorded in (self.trace, self.outside.alerts, self.git.jobs):
            recorded.clear()
        self.network.forget_ended()
        self.truth.forget_removed()

    async def _write(self, *changes):
        assert not (await self.manager.commit.write([Group(changes)])).conflicts

    async def _configure(self):
        """Set rare heartbeats, and a task history that is soon full."""
        cluster = self.manager.memory.cluster()
        dispatcher = replace(cluster.spec.dispatcher, heartbeat_period=POLL_SECONDS * 10**9)
        orchestration = OrchestrationConfig(task_history_retention_limit=2)
        spec = replace(cluster.spec, dispatcher=dispatcher, orchestration=orchestration)
        await self._write(Update(replace(cluster, spec=spec)))
        for host in self.hosts.values():
            host.kill()
            await asyncio.sleep(0.1)
            host.begin()
        await asyncio.sleep(5)
