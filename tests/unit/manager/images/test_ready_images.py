"""Nodes fetch the images of cron jobs and failovers in advance, and keep them."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from manager.api.apps.cron_images import pull_cron_images
from manager.cluster_objects.credentials import seal_registry_auth
from manager.images.hosts import ImageHosts
from manager.images.ready_images import (
    ATTEMPTS,
    STANDBY_CHECK_SECONDS,
    ReadyImages,
    awaited_image,
)
from manager.store.memory import Memory
from shoal.model.api.apps.deploys import DeployEvent
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.container import Mount
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth, encode_auth
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.shoal_labels import JOB_SCHEDULE
from shoal.model.spec.service import ReplicatedJob, ServiceMode
from shoal.model.spec.task import Placement
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeRole, NodeState
from tests.builders import make_node, make_service, make_spec, make_task
from tests.unit.manager.dispatcher.image_agents import Agents, nodes_with
from tests.unit.manager.images.test_copies import DIGEST, memory

NODES = ("m1", "w1", "w2", "w3", "w4")
SEALER = SimpleNamespace(seal=lambda data, _: data, open=lambda data, _: data)


def cluster(*constraints: str, is_app: bool = True) -> Memory:
    spec = make_spec(
        name="shop_report",
        image=f"registry.test/report:1@{DIGEST}",
        mode=ServiceMode(replicated_job=ReplicatedJob()),
        placement=Placement(constraints=constraints),
    )
    spec = replace(spec, labels={APP_LABEL: "shop", JOB_SCHEDULE: "@daily"})
    login = encode_auth(RegistryAuth(username="ci", password="for an hour"))
    job = make_service(spec=spec, registry_auth=seal_registry_auth(SEALER, "s1", login, spec))
    roles = {"m": NodeRole.MANAGER, "w": NodeRole.WORKER}
    nodes = (make_node(name, role=roles[name[0]]) for name in NODES)
    origin = AppOrigin(id=AppOrigin.id_for("shop"), origin=ProjectOrigin(directory="/shop"))
    return memory(*nodes, job, *[origin] * is_app)


def agents_in(directory: Path) -> Agents:
    return Agents(directory, {name: {} for name in NODES})


async def deploy(view: Memory, agents: Agents, seconds: float = 0) -> list[DeployEvent]:
    events: list[DeployEvent] = []

    async def send(event: DeployEvent) -> None:
        events.append(event)

    operations = SimpleNamespace(memory=view, sealer=SEALER)
    backend = SimpleNamespace(operations=operations, agents=agents)
    await pull_cron_images(backend, ["shop_report"], send, seconds)
    return events


@pytest.mark.parametrize(
    ("constraints", "node"), [((), "m1"), (("node.hostname==host-w4",), "w4")]
)
async def test_node_that_can_run_the_job_pulls_with_its_login(tmp_path, constraints, node):
    view = cluster(*constraints)
    async with agents_in(tmp_path).serving() as agents:
        assert await deploy(view, agents) == []
    assert nodes_with(agents, DIGEST) == [node]
    assert decode_auth(agents.logins[node]).password == "for an hour"
    hosts = ImageHosts(view, agents, 7946)
    assert node in [n.id for n in (*hosts.managers(), *hosts.workers_with(DIGEST))]
    assert hosts.kept_ready([DIGEST, "sha256:other"], node) == [DIGEST]


async def test_job_of_a_stack_is_left_as_in_swarm(tmp_path):
    async with agents_in(tmp_path).serving() as agents:
        await deploy(cluster(is_app=False), agents)
    assert not nodes_with(agents, DIGEST)


@pytest.mark.parametrize(
    ("constraints", "reason"),
    [((), "pull access denied"), (("node.hostname==none",), "no node that is up can run it")],
)
async def test_deploy_warns_if_no_node_gets_the_image(tmp_path, constraints, reason):
    async with agents_in(tmp_path).serving() as agents:
        agents.refusal = "pull access denied"
        (event,) = await deploy(cluster(*constraints), agents)
    assert event.notice.startswith(
        "warning: no node has pulled the image registry.test/report:1"
    )
    assert reason in event.notice


async def test_deploy_waits_for_the_pull_only_until_its_timeout():
    silent = SimpleNamespace(connect=lambda _: asyncio.Event().wait())
    async with asyncio.timeout(2):
        (event,) = await deploy(cluster(), silent, 0.05)
    assert "has not ended within the time limit" in event.notice


async def test_leader_pulls_once_for_each_node_and_gives_up_after_a_few_attempts(tmp_path):
    view, started = cluster(), []
    jobs = SimpleNamespace(running=[], start=lambda _, job: started.append(job))
    async with agents_in(tmp_path).serving() as agents, asyncio.timeout(10):
        images = ReadyImages(view, agents, SEALER, jobs)
        await images.reconcile()
        await images.reconcile()
        assert [await job() for job in started] == [None]
        view.put(replace(view.node("m1"), state=NodeState.DOWN))
        await images.reconcile()
        agents.refusal = "unauthorized"
        pauses = [await started[1]() for _ in range(ATTEMPTS)]
    assert nodes_with(agents, DIGEST) == ["m1"]
    assert [pause is None for pause in pauses] == [False, False, True]


FILES, NEXT = f"sha256:{'f' * 64}", f"sha256:{'e' * 64}"


def database(digest: str = DIGEST, *constraints: str, **more):
    mounts = (
        Mount(type="volume", source="data", target="/data"),
        Mount(type="image", source=f"shoal.invalid/files:conf@{FILES}", target="/conf"),
    )
    image, placement = f"registry.test/db:1@{digest}", Placement(constraints=constraints)
    spec = make_spec(name="db", image=image, mounts=mounts, placement=placement)
    login = encode_auth(RegistryAuth(username="ci", password="secret"))
    sealed = seal_registry_auth(SEALER, "s2", login, spec)
    return make_service("s2", spec, registry_auth=sealed, **more)


def volume_on(*nodes: str) -> ReplicatedVolume:
    record = VolumeRecord(
        name="data",
        uid="u1",
        epoch=1,
        size=1,
        phase=Phase.REPLICATED,
        primary=nodes[0],
        copies=nodes,
        current=nodes,
    )
    return ReplicatedVolume(id=ReplicatedVolume.id_for("data"), record=record, incarnation=0)


class Leader:
    """The service `db` runs on w3, and its volume has a second copy on w4."""

    def __init__(self, agents: Agents, *constraints: str) -> None:
        service, self.jobs = database(DIGEST, *constraints), {}
        self.view = cluster(is_app=False)
        for stored in (service, make_task("t1", service, node="w3"), volume_on("w3", "w4")):
            self.view.put(stored)
        self.hosts = ImageHosts(self.view, agents, 7946)
        self.cancel, self.start = self.jobs.pop, self.jobs.setdefault
        self._images = ReadyImages(self.view, agents, SEALER, self)

    @property
    def running(self) -> list:
        return list(self.jobs)

    async def run(self) -> list[float]:
        await self._images.reconcile()
        return [await job() for job in self.jobs.values()]


async def test_node_of_the_second_copy_gets_the_images_after_each_change(tmp_path):
    async with agents_in(tmp_path).serving() as agents:
        leader = Leader(agents)
        assert await leader.run() == [STANDBY_CHECK_SECONDS]
        assert nodes_with(agents, DIGEST) == nodes_with(agents, FILES) == ["w4"]
        assert decode_auth(agents.logins["w4"]).password == "secret"
        leader.view.put(database(NEXT, spec_version=2))
        assert len(await leader.run()) == 1
        assert nodes_with(agents, NEXT) == ["w4"]
        leader.view.put(volume_on("w3", "w2"))
        await leader.run()
        assert nodes_with(agents, NEXT) == ["w2", "w4"]


async def test_only_the_node_of_the_second_copy_keeps_the_images_and_others_find_it(tmp_path):
    hosts, digests = Leader(agents_in(tmp_path)).hosts, [DIGEST, FILES, NEXT]
    assert hosts.kept_ready(digests, "w4") == [DIGEST, FILES]
    assert hosts.kept_ready(digests, "w2") == []
    assert "w4" in [node.id for node in hosts.workers_with(DIGEST)]


async def test_node_that_may_not_run_the_service_gets_neither_image_nor_login(tmp_path):
    async with agents_in(tmp_path).serving() as agents:
        leader = Leader(agents, "node.id==w3")
        assert await leader.run() == []
        assert await awaited_image(leader.view, leader.hosts, "w3") == ""
    assert not agents.logins


async def test_failed_fetch_for_a_second_copy_is_repeated_ever_more_slowly(tmp_path):
    async with agents_in(tmp_path).serving() as agents:
        leader, agents.refusal = Leader(agents), "unauthorized"
        pauses = [(await leader.run())[0] for _ in range(9)]
        assert pauses == [10, 20, 40, 80, 160, 320, 600, 600, 600]
        agents.refusal = ""
        await leader.run()
    assert nodes_with(agents, DIGEST) == ["w4"]


async def test_reboot_of_the_primary_waits_until_the_other_node_has_the_images(tmp_path):
    async with agents_in(tmp_path).serving() as agents:
        leader = Leader(agents)
        assert await awaited_image(leader.view, leader.hosts, "w3") == (
            "node host-w4 to fetch the image registry.test/db:1, so that service db can move"
            " there"
        )
        assert await awaited_image(leader.view, leader.hosts, "w4") == ""
        await leader.run()
        assert await awaited_image(leader.view, leader.hosts, "w3") == ""
