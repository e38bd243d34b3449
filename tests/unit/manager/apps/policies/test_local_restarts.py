"""Which tasks their nodes may restart without a manager."""

import asyncio

from msgspec.structs import replace

from manager.dispatcher.assignments.task_rules import TaskRules
from manager.state.app_policies.app_facts import AppFacts, facts_of_app
from manager.state.app_policies.local_restarts import local_restarts
from manager.store.draft import Draft
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.assignment import AssignedTask, Assignments, LocalRestarts
from shoal.model.changes import Create, Update
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from tests.polling import until
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.placed_apps import app, service, volume

NEVER = LocalRestarts()
ON_FAILURE = LocalRestarts(
    after_failure=True, delay_ms=5000, after_boot=True, may_run_twice=True
)
ALWAYS = replace(ON_FAILURE, after_success=True)
ONLY_ONCE = replace(ALWAYS, may_run_twice=False)
CASES = {
    "always": ({"restart": "always"}, ALWAYS),
    "failure": ({"restart": "on-failure"}, ON_FAILURE),
    "unset": ({}, ON_FAILURE),
    "limited": ({"restart": "on-failure:3"}, NEVER),
    "never": ({"restart": "no"}, NEVER),
    "slow": (
        {"deploy": {"restart_policy": {"condition": "any", "delay": "1m"}}},
        replace(ALWAYS, delay_ms=60_000),
    ),
    "global": ({"restart": "always", "deploy": {"mode": "global"}}, ALWAYS),
    "stop-first": (
        {"restart": "always", "deploy": {"update_config": {"order": "stop-first"}}},
        ONLY_ONCE,
    ),
    "owner": ({"restart": "always"}, NEVER),
    "sidecar": ({"restart": "always", "network_mode": "service:owner"}, NEVER),
}


def tasks_of(shop, name):
    return [t for t in shop.memory.tasks_of_service(shop.service(name).id) if not t.ended]


def rules_of(shop, name):
    facts = facts_of_app(shop.memory, APP)
    return {local_restarts(shop.memory, task, facts) for task in tasks_of(shop, name)}


@simulated
async def test_only_exits_that_are_always_replaced_are_restarted(shop: AppCluster):
    await shop.deploy(app(**{name: service(**keys) for name, (keys, _) in CASES.items()}))
    await asyncio.sleep(10)
    assert {name: rules_of(shop, name) for name in CASES} == {
        name: {rule} for name, (_, rule) in CASES.items()
    }
    [task] = tasks_of(shop, "always")
    assert local_restarts(shop.memory, task, AppFacts()) is None


@simulated
async def test_volume_that_another_node_can_mount_rules_out_a_restart(shop: AppCluster):
    names = ("local", "shared")
    document = app(**{name: service(volume(name), restart="always") for name in names})
    nfs = {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/data"}
    document["volumes"]["shared"] = {"driver_opts": nfs}
    await shop.deploy(document)
    await asyncio.sleep(10)
    assert [rules_of(shop, name) for name in names] == [{ONLY_ONCE}, {NEVER}]

    [task] = tasks_of(shop, "local")
    name, nodes = f"{APP}_local", (task.node_id, "other")
    record = VolumeRecord(
        name=name,
        uid="uid",
        epoch=1,
        phase=Phase.REPLICATED,
        primary=task.node_id,
        copies=nodes,
        current=nodes,
    )
    view = Draft(shop.memory)
    replicated = ReplicatedVolume(
        id=ReplicatedVolume.id_for(name), record=record, incarnation=1
    )
    view.apply([Create(replicated)])
    assert local_restarts(view, task, facts_of_app(view, APP)) == NEVER


@simulated
async def test_start_first_service_with_data_may_not_run_twice(shop: AppCluster):
    labels = {"shoal.update.overlap": "true"}
    deploy = {"labels": labels, "update_config": {"order": "start-first"}}
    await shop.deploy(app(db=service(volume("data"), restart="always", deploy=deploy)))
    await asyncio.sleep(10)
    assert rules_of(shop, "db") == {ONLY_ONCE}


@simulated
async def test_lone_worker_may_not_run_twice(shop: AppCluster):
    await shop.deploy(app(beat=service(restart="always")))
    await asyncio.sleep(10)
    [task] = tasks_of(shop, "beat")
    view = Draft(shop.memory)
    view.apply([Update(replace(view.keyed(ServiceUptime, task.service_id), is_silent=True))])
    assert local_restarts(view, task, facts_of_app(view, APP)) == ONLY_ONCE


@simulated
async def test_node_is_told_once_a_spec_has_worked(shop: AppCluster):
    await shop.deploy(app(web=service(restart="always")))
    await asyncio.sleep(10)
    [old], rules, woken = tasks_of(shop, "web"), TaskRules(), set()
    shop.memory.listen(lambda events: woken.update(rules.note(events, shop.memory)))

    def told(task):
        assigned = AssignedTask(id=task.id, service_id="", service_name="", name="")
        sent = rules.added_to(shop.memory, Assignments(tasks={task.id: assigned}))
        return sent.tasks[task.id].local_restarts

    deploying = shop.start(shop.deploy(app(web=service(restart="always", command=["new"]))))
    [new] = await until(lambda: [t for t in tasks_of(shop, "web") if t.id != old.id])
    assert (told(old), told(new)) == (ALWAYS, NEVER)
    woken.clear()
    await deploying
    await asyncio.sleep(10)
    assert told(new) == ALWAYS
    assert shop.memory.task(new.id).node_id in woken


@simulated
async def test_scaled_service_keeps_its_restarts(shop: AppCluster):
    await shop.deploy(app(web=service(restart="always")))
    await asyncio.sleep(10)
    await shop.scale(ScaleRequest(replicas={"web": 3}))
    assert rules_of(shop, "web") == {ALWAYS}
