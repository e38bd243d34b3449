"""Deploys of projects with `network_mode: service:`, `pid` and `ipc`."""

import asyncio
from typing import Any
from unittest.mock import patch

import pytest

from manager.apps.compose.conversion import convert
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from shoal.model.changes import Delete
from shoal.model.compose.compose_text import compose_document
from shoal.model.errors import InvalidArgument
from shoal.model.run_options import run_options
from shoal.model.states import TaskState
from tests.unit.manager.apps import app_cluster
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated

JOINS = {"network_mode": "service:vpn"}


def pair(vpn: str = "vpn", client: str = "client", **more: Any) -> dict[str, Any]:
    return project(vpn=vpn, client={"image": client, **JOINS, **more})


def started(cluster: AppCluster, name: str) -> int:
    tasks = cluster.memory.tasks_of_service(cluster.service(name).id)
    return sum(task.status.state >= TaskState.STARTING for task in tasks)


def test_namespace_options_become_labels_and_dependencies() -> None:
    client = after("client", "vpn") | {"network_mode": "container:gluetun", "pid": "service:db"}
    vpn = {"image": "vpn", "container_name": "gluetun"}
    app = convert("shop", project(client=client, db="db", vpn=vpn), {}, {})
    spec = app.services["client"].spec
    assert run_options(spec.labels) == {
        "network": "service:shop_vpn",
        "pid": "service:shop_db",
        "after-healthy": "shop_vpn",
    }
    assert spec.task_template.networks == ()
    assert [wait.service for wait in app.services["client"].depends_on] == ["db", "vpn"]
    written = compose_document(service.spec for service in app.services.values())
    assert written["services"]["client"]["network_mode"] == "service:vpn"


@pytest.mark.parametrize(
    ("client", "vpn", "message"),
    [
        ({"ports": [{"target": 80}]}, {}, "client.ports: conflicts .* move ports to vpn"),
        ({"hostname": "a"}, {}, "move hostname to vpn"),
        ({"dns": ["1.1.1.1"]}, {}, "move dns to vpn"),
        ({"extra_hosts": ["a=1.1.1.1"]}, {}, "move extra_hosts to vpn"),
        ({"networks": {"default": None}}, {}, "client.networks: conflicts with network_mode"),
        ({"network_mode": "service:vnp"}, {}, "'vnp' is not among .* services"),
        ({"network_mode": "container:other"}, {}, "no service .* container_name 'other'"),
        ({"network_mode": "service:client"}, {}, "the service itself"),
        ({}, {"pid": "service:client"}, "form a dependency cycle"),
        ({"ipc": "service:vpn"}, {}, "give it ipc: shareable"),
        ({"deploy": {"mode": "global"}}, {}, "give both deploy.mode: global"),
        ({}, {"deploy": {"mode": "replicated-job"}}, "vpn is a job"),
    ],
)
def test_invalid_sidecar_is_rejected_with_advice(
    client: dict[str, Any], vpn: dict[str, Any], message: str
) -> None:
    document = project(vpn={"image": "vpn", **vpn}, client={"image": "c", **JOINS, **client})
    with pytest.raises(InvalidArgument, match=message):
        convert("shop", document, {}, {})


@simulated
async def test_owner_update_and_rollback_replace_the_sidecar(cluster: AppCluster) -> None:
    assert (await cluster.deploy(pair())).succeeded
    first = cluster.running("client")
    change = (await cluster.plan(pair(vpn="vpn:2")))["client"]
    assert (change.action, change.restarts, change.unplaced) == ("keep", 1, 0)
    assert (await cluster.deploy(pair(vpn="vpn:2"))).succeeded
    second = cluster.running("client")
    assert (await cluster.rollback()).succeeded
    assert len(first | second | cluster.running("client")) == started(cluster, "client") == 3
    assert cluster.service("client").spec_version == 1


@simulated
async def test_changed_sidecar_is_written_together_with_its_owner(cluster: AppCluster) -> None:
    waits = {"depends_on": {"vpn": {"condition": "service_healthy"}}}
    assert (await cluster.deploy(pair("slow:1", "client:1", **waits))).succeeded
    assert (await cluster.deploy(pair("slow:2", "client:2", **waits))).succeeded
    specs = (
        cluster.memory.versions_of_service(cluster.service(n).id) for n in ("vpn", "client")
    )
    owner, sidecar = (versions[-1].created_at for versions in specs)
    assert 0 <= (sidecar - owner).total_seconds() < 1
    assert started(cluster, "vpn") == 2


@simulated
async def test_completed_sidecar_reruns_in_new_network_namespace(cluster: AppCluster) -> None:
    job = {
        "image": "job",
        "network_mode": "service:client",
        "deploy": {"mode": "replicated-job"},
    }
    for vpn, runs in (("vpn:1", 1), ("vpn:1", 1), ("vpn:2", 2)):
        document = pair(vpn)
        document["services"]["setup"] = job
        assert (await cluster.deploy(document)).succeeded
        tasks = cluster.memory.tasks_of_service(cluster.service("setup").id)
        assert sum(task.status.state is TaskState.COMPLETE for task in tasks) == runs


@simulated
async def test_dry_run_reports_that_owner_has_no_task(cluster: AppCluster) -> None:
    document = pair()
    document["services"]["vpn"]["deploy"] = {"replicas": 0}
    reason = (await cluster.plan(document))["client"].reason
    assert reason == "waits for service shop_vpn, whose namespace it shares: it has no task"


@simulated
async def test_owner_gets_requests_when_the_sidecar_that_it_waited_for_is_removed(
    shop: AppCluster,
) -> None:
    assignments = NetworkAssignments()
    await shop.deploy(pair(client="slow"))
    (attachment,) = shop.service("vpn").spec.task_template.networks
    shop.memory.listen(lambda events: [assignments.note(e, shop.memory) for e in events])

    def serving() -> set[str]:
        endpoints = assignments.of(shop.memory, attachment.target).endpoints.values()
        return {endpoint.task_id for endpoint in endpoints if endpoint.serving}

    old = serving()
    deploying = shop.start(shop.deploy(pair(vpn="vpn:2", client="slow")))
    await asyncio.sleep(10)
    assert serving() == old
    await shop.manager.write(Delete(shop.service("client")))
    await asyncio.sleep(5)
    assert serving() == shop.running("vpn") != old
    await deploying


@pytest.mark.parametrize(("image", "fails"), [("hung", False), ("stuck", True)])
def test_owner_is_not_deployed_while_its_old_task_serves(image: str, *, fails: bool) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await shop.deploy(pair())
        with patch.dict(app_cluster._LIVES, client=app_cluster._LIVES[image]):
            deploying = shop.start(shop.deploy(project(vpn="vpn:2")))
            await asyncio.sleep(900)
        assert deploying.done() == fails
        if not fails:  # a sidecar that is starting has time limits of its own
            await shop.manager.write(Delete(shop.service("client")))
        causes = [failure.message for failure in (await deploying).failures]
        assert ["its old task still serves" in cause for cause in causes] == [True] * fails

    run()
