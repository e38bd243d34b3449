"""Services that call each other through their host are placed together, or get a warning."""

import re
from typing import Any

import pytest

from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.ids import NodeID
from shoal.model.objects import Task, TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import (
    ALL,
    app,
    forget_placement,
    hosts,
    loopback,
    service,
    set_availability,
    volume,
)

HOST = {"network_mode": "host"}
GATEWAY = {"extra_hosts": ["host.docker.internal=host-gateway"]}
ONE = {"deploy": {"replicas": 1}}
STOP = ScaleRequest(replicas={"a": 0, "b": 0})


def host_port(port: int) -> list[dict[str, Any]]:
    return [{"mode": "host", "published": str(port), "target": 80}]


async def deploy_apart(shop: AppCluster, **services: dict[str, Any]) -> None:
    """Leave each service on its own node without a constraint, as an earlier release may."""
    await shop.deploy(
        app(
            **{
                name: spec | {"deploy": service(on=node)["deploy"]}
                for (name, spec), node in zip(services.items(), ALL, strict=False)
            }
        )
    )
    await shop.deploy(app(**services))
    await forget_placement(shop)
    assert len(hosts(shop, *services)) == len(services)


def warning(shop: AppCluster) -> str:
    return "".join(re.findall(r"warning: .*localhost.*", shop.notices))


@simulated
async def test_new_services_that_meet_on_the_host_share_a_node(shop: AppCluster) -> None:
    services = {
        "hub": service(volume("config"), **HOST),
        "bridge": service(**HOST),
        "panel": service(**GATEWAY),
        "db": service(ports=loopback(5432)),
        "mqtt": service(ports=host_port(1883)),
    }
    await shop.deploy(app(**services, web=service(deploy={"replicas": 3})))
    (node,) = hosts(shop, *services)
    assert f"are kept on {node}" in shop.notices
    assert not warning(shop)
    assert len(hosts(shop, "web")) > 1


@simulated
async def test_new_service_joins_the_running_one(shop: AppCluster) -> None:
    await shop.deploy(app(hub=service(**HOST)))
    running = shop.running("hub")
    await shop.deploy(app(hub=service(**HOST), a=service(**GATEWAY), b=service(**HOST)))
    assert (len(hosts(shop, "hub", "a", "b")), shop.running("hub")) == (1, running)


@simulated
async def test_services_that_are_apart_stay_until_the_advice_is_run(shop: AppCluster) -> None:
    services = {"hub": service(**HOST), "panel": service(**GATEWAY)}
    await deploy_apart(shop, **services)
    tasks = shop.running("hub"), shop.running("panel")
    await shop.deploy(app(**services))
    assert (shop.running("hub"), shop.running("panel")) == tasks
    assert "network_mode: host" in warning(shop)

    (names,) = re.findall(r"`shoal deploy --force-recreate ([^`]+)`", warning(shop))
    await shop.deploy(app(**services), services=tuple(names.split()), force_recreate=True)
    assert (hosts(shop, "hub", "panel"), shop.running("hub")) == ({"m1"}, tasks[0])
    assert not warning(shop)


@simulated
async def test_update_keeps_services_apart_that_may_use_one_port(shop: AppCluster) -> None:
    await deploy_apart(shop, a=service(**HOST), b=service(**HOST))
    await shop.deploy(app(a=service(**HOST, image="v2"), b=service(**HOST, image="v2")))
    assert (hosts(shop, "a"), hosts(shop, "b")) == ({"m1"}, {"m2"})


@simulated
async def test_advice_moves_the_service_without_data(shop: AppCluster) -> None:
    services = {"bridge": service(**HOST), "hub": service(volume("config"), **HOST)}
    await deploy_apart(shop, **services)
    await shop.deploy(app(**services))
    assert "`shoal deploy --force-recreate bridge`" in warning(shop)
    await shop.deploy(app(**services), services=("bridge",), force_recreate=True)
    assert hosts(shop, "bridge", "hub") == {"m2"}


@simulated
async def test_services_with_data_on_two_nodes_get_the_ip_address(shop: AppCluster) -> None:
    services = {"a": service(volume("a"), **HOST), "b": service(volume("b"), **HOST)}
    await deploy_apart(shop, **services)
    await shop.deploy(app(**services))
    assert "--force-recreate" not in warning(shop)
    assert all(node.addr in warning(shop) for node in shop.memory.nodes() if node.name != "w1")


@simulated
async def test_constraints_keep_services_apart_without_a_warning(shop: AppCluster) -> None:
    await shop.deploy(app(a=service(on="m1", **HOST), b=service(on="w1", **HOST)))
    assert (hosts(shop, "a"), hosts(shop, "b"), warning(shop)) == ({"m1"}, {"w1"}, "")
    assert "network_mode: host" in shop.notices


@simulated
async def test_tasks_that_need_the_same_port_are_not_gathered(shop: AppCluster) -> None:
    await shop.deploy(
        app(
            hub=service(**HOST),
            edge=service(deploy={"replicas": 3}, **HOST),
            a=service(ports=host_port(80)),
            b=service(ports=host_port(80)),
        )
    )
    assert (len(hosts(shop, "edge")), len(hosts(shop, "a", "b"))) == (3, 2)


@simulated
async def test_recreating_the_whole_app_keeps_services_apart(shop: AppCluster) -> None:
    await deploy_apart(shop, a=service(**HOST), b=service(**HOST))
    await shop.deploy(app(a=service(**HOST), b=service(**HOST)), force_recreate=True)
    assert (hosts(shop, "a"), hosts(shop, "b")) == ({"m1"}, {"m2"})


@simulated
async def test_stopped_services_that_were_apart_start_apart(shop: AppCluster) -> None:
    await deploy_apart(shop, a=service(**HOST), b=service(**HOST))
    await shop.scale(STOP)
    await forget_placement(shop)
    await shop.deploy(app(a=service(**ONE, **HOST), b=service(**ONE, **HOST)))
    assert len(hosts(shop, "a", "b")) == 2


@simulated
async def test_stopped_services_start_together_without_their_node(shop: AppCluster) -> None:
    document = app(a=service(**ONE, **HOST), b=service(**ONE, **GATEWAY))
    await shop.deploy(document)
    (node,) = hosts(shop, "a", "b")
    await shop.scale(STOP)
    await set_availability(shop, node, "drain")
    await shop.deploy(document)
    assert len(hosts(shop, "a", "b")) == 1


def listen_on_one_port(shop: AppCluster) -> None:
    """Let a task exit if another one has started on its node."""
    owners: dict[NodeID | None, Task] = {}

    def fault(task: Task) -> TaskStatus | None:
        owner = owners.get(task.node_id)
        if owner and (now := shop.memory.task(owner.id)) and not now.ended:
            return TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
        owners[task.node_id] = task
        return None

    shop.start_fault = fault


@pytest.mark.parametrize("has_volumes", [False, True])
def test_services_on_one_port_run_after_the_failures_advice(*, has_volumes: bool) -> None:
    def document(**constraints: list[str]) -> dict[str, Any]:
        services = {name: service(*[volume(name)] * has_volumes, **HOST) for name in "ab"}
        for name, given in constraints.items():
            services[name]["deploy"]["placement"] = {"constraints": given}
        return app(**services)

    @simulated
    async def run(shop: AppCluster) -> None:
        listen_on_one_port(shop)
        (failure,) = (await shop.deploy(document())).failures
        stay, leave = re.findall(r"node\.hostname[=!]=\w+", failure.outcome)
        (other,) = {"a", "b"} - {failure.service}
        verdict = await shop.deploy(document(**{other: [stay], failure.service: [leave]}))
        if has_volumes:
            assert "prints how to move its volumes" in failure.outcome
            assert f"shoal volume move shop_{failure.service}" in str(verdict.failures)
        else:
            assert (verdict.succeeded, len(hosts(shop, "a", "b"))) == (True, 2)
            assert not warning(shop)

    run()
