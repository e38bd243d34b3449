"""One node pulls the image of an app's cron job at the deploy, and any manager finds it."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from manager.api.apps.cron_images import pull_cron_images
from manager.images.cron_images import ATTEMPTS, CronImages
from manager.images.hosts import ImageHosts
from manager.operations.credentials import seal_registry_auth
from manager.store.memory import Memory
from shoal.model.api.apps.deploys import DeployEvent
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth, encode_auth
from shoal.model.shoal_labels import JOB_SCHEDULE
from shoal.model.spec.service import ReplicatedJob, ServiceMode
from shoal.model.spec.task import Placement
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeRole, NodeState
from tests.builders import make_node, make_service, make_spec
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
    assert hosts.of_cron_jobs([DIGEST, "sha256:other"]) == [DIGEST]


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
    assert "has not ended within the --timeout" in event.notice


async def test_leader_pulls_once_for_each_node_and_gives_up_after_a_few_attempts(tmp_path):
    view, started = cluster(), []
    jobs = SimpleNamespace(running=[], start=lambda _, job: started.append(job))
    async with agents_in(tmp_path).serving() as agents, asyncio.timeout(10):
        images = CronImages(view, agents, SEALER, jobs)
        await images.reconcile()
        await images.reconcile()
        assert [await job() for job in started] == [None]
        view.put(replace(view.node("m1"), state=NodeState.DOWN))
        await images.reconcile()
        agents.refusal = "unauthorized"
        pauses = [await started[1]() for _ in range(ATTEMPTS)]
    assert nodes_with(agents, DIGEST) == ["m1"]
    assert [pause is None for pause in pauses] == [False, False, True]
