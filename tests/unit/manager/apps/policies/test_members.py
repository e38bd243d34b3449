"""Members of a cluster are spread over the nodes, and updated one at a time."""

import asyncio
from collections import Counter
from datetime import timedelta
from itertools import pairwise
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from manager.apps.plan.planner import Planner
from manager.monitoring.problems.volumes import volume_actions
from manager.orchestration.tasks.readiness import IN_PROGRESS, update_state
from manager.state.member_groups import groups_of_app
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.changes import Create, Update
from shoal.model.objects import TaskStatus
from shoal.model.shutdowns import MachineReport, NodeMachine
from shoal.model.states import NodeState, TaskState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.placed_apps import (
    ALL,
    app,
    hosts,
    loopback,
    node_named,
    service,
    set_availability,
    volume,
    waiting,
)
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders, leave
from tests.unit.manager.apps.test_stop_and_start import restart, stop
from tests.unit.manager.orchestration.nodes.test_shutdowns import shutdown_of

KV = ("kv1", "kv2", "kv3")
CHECKED = {"healthcheck": {"test": ["CMD", "true"]}}
NO_GROUP = {"x-shoal-cluster": False}


def members(count=3, *, name="kv", release=1, data=True, shared=(), **more):
    names = [f"{name}{number}" for number in range(1, count + 1)]
    settings = {"PEERS": ",".join(names), "RELEASE": str(release)}
    return {
        one: service(*([volume(one)] if data else []), *shared, environment=settings, **more)
        for one in names
    }


def checked(count=3, **more):
    return app(**members(count, **CHECKED, **more))


def nodes_of(shop, names=KV):
    return Counter(node for name in names for node in hosts(shop, name))


def warnings(shop):
    return [line for line in shop.notices.splitlines() if line.startswith("warning: ")]


def details(shop, name):
    lines = (event.progress for event in shop.events if event.progress)
    return [line.detail for line in lines if line.name == name]


def releases(shop, names=KV):
    specs = (shop.service(name).spec.task_template.container_spec for name in names)
    return "".join(spec.env[-1].removeprefix("RELEASE=") for spec in specs)


def watch_running(shop, names=KV):
    """Return a list that gets the time and the running members, whenever those change."""
    seen = []

    def note(_):
        tasks = {name: shop.memory.tasks_of_service(shop.service(name).id) for name in names}
        up = {
            name
            for name, own in tasks.items()
            if any(task.wanted and task.status.state is TaskState.RUNNING for task in own)
        }
        if not seen or seen[-1][1] != up:
            seen.append((shop.manager.clock.now(), up))

    shop.memory.listen(note)
    return seen


def fewest(seen):
    return min(len(up) for _, up in seen)


async def break_members(shop, *names):
    """Let these members fail, now and whenever they start with their present settings."""
    broken = [shop.service(name).spec.task_template for name in names]
    failed = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
    shop.start_fault = lambda task: failed if task.spec in broken else None
    for name in names:
        for task in shop.running(name):
            await shop.report(shop.memory.task(task), failed)
    await asyncio.sleep(20)


@simulated
async def test_members_get_a_node_each_and_the_plan_says_so(shop: AppCluster):
    await shop.deploy(checked())
    assert nodes_of(shop) == Counter(ALL)
    assert "members of a cluster" in shop.notices
    assert f"kv1 on {hosts(shop, 'kv1').pop()}" in shop.notices
    assert "x-shoal-cluster: false" in shop.notices
    assert not warnings(shop)
    assert not (await shop.deploy(checked())).changed
    assert not shop.notices


@simulated
async def test_two_groups_and_a_later_member_are_spread(shop: AppCluster):
    sentinels = members(name="sentinel", data=False)
    await shop.deploy(app(**members(2), **sentinels))
    await shop.deploy(app(**members(3), **sentinels))
    assert nodes_of(shop) == nodes_of(shop, sentinels) == Counter(ALL)


@simulated
async def test_loopback_ports_do_not_gather_members(shop: AppCluster):
    services = members()
    for port, one in enumerate(services.values(), 2379):
        one["ports"] = loopback(port)
    await shop.deploy(app(**services))
    assert nodes_of(shop) == Counter(ALL)
    assert "as a member of a cluster" in shop.notices


@simulated
async def test_too_few_nodes_are_used_evenly_with_a_warning(shop: AppCluster):
    await set_availability(shop, "m2", "drain")
    await shop.deploy(checked())
    (crowded, count), _ = nodes_of(shop).most_common()
    [warning] = warnings(shop)
    assert count == 2
    assert f"the loss of {crowded} takes the majority" in warning
    assert "add a node" in warning


@simulated
async def test_five_members_on_three_nodes_need_no_warning(shop: AppCluster):
    await shop.deploy(checked(5))
    assert sorted(nodes_of(shop, members(5)).values()) == [1, 2, 2]
    assert not warnings(shop)


@simulated
async def test_volumes_on_one_node_stay_and_the_warning_has_the_moves(shop: AppCluster):
    await shop.deploy(checked(**NO_GROUP))
    [home], tasks = hosts(shop, *KV), [shop.running(name) for name in KV]
    await shop.deploy(checked())
    assert [shop.running(name) for name in KV] == tasks
    [warning] = warnings(shop)
    first, second = sorted(set(ALL) - {home})
    assert f"`shoal volume move shop_kv2 --to {second}`" in warning
    assert f"`shoal volume move shop_kv3 --to {first}`" in warning
    await shop.deploy(checked(release=2))
    assert hosts(shop, *KV) == {home}


@simulated
async def test_move_of_a_member_includes_the_volume_of_its_sidecar(shop: AppCluster):
    sidecar = service(volume("logs"), network_mode="service:kv3")
    await shop.deploy(app(**members(**CHECKED, **NO_GROUP), shipper=sidecar))
    await shop.deploy(app(**members(**CHECKED), shipper=sidecar))
    [warning] = warnings(shop)
    assert "`shoal volume move shop_kv3 shop_logs --to " in warning


@simulated
async def test_constraints_and_a_shared_volume_win(shop: AppCluster):
    await shop.deploy(app(**members(on="m2"), **members(name="es", shared=[volume("certs")])))
    assert hosts(shop, *KV) == {"m2"}
    assert len(hosts(shop, "es1", "es2", "es3")) == 1
    of_es, of_kv = warnings(shop)
    assert "volume shop_certs" in of_es
    assert "constraints" in of_kv
    assert "volume move" not in of_es + of_kv


@simulated
async def test_member_without_volume_avoids_its_peers_when_it_moves(shop: AppCluster):
    await shop.deploy(app(**members(2, data=False)))
    [free] = set(ALL) - hosts(shop, "kv1", "kv2")
    busy = service(on=free, image="other", deploy={"replicas": 5})
    await shop.deploy(app(**members(2, data=False), busy=busy))
    await set_availability(shop, hosts(shop, "kv1").pop(), "drain")
    assert hosts(shop, "kv1") == {free}


@simulated
async def test_members_without_volumes_spread_again_with_their_next_tasks(shop: AppCluster):
    await set_availability(shop, "m2", "drain")
    await shop.deploy(checked(data=False))
    await set_availability(shop, "m2", "active")
    assert not (await shop.deploy(checked(data=False))).changed
    assert "--force-recreate" in warnings(shop)[0]
    await shop.deploy(checked(data=False, release=2))
    assert nodes_of(shop) == Counter(ALL)


@simulated
async def test_replicas_with_a_volume_each_are_spread_and_start_together(shop: AppCluster):
    document = app(kv=service(volume("data"), image="slow", deploy={"replicas": 3}))
    document["volumes"]["data"] = {"name": "kv-{{.Task.Slot}}"}
    started = shop.manager.clock.now()
    assert (await shop.deploy(document)).succeeded
    assert hosts(shop, "kv") == set(ALL)
    assert shop.manager.clock.now() - started < timedelta(seconds=45)


@simulated
async def test_members_start_together_and_are_replaced_one_at_a_time(shop: AppCluster):
    started = shop.manager.clock.now()
    await shop.deploy(checked(image="slow"))
    assert shop.manager.clock.now() - started < timedelta(seconds=45)
    seen = watch_running(shop)
    assert (await shop.deploy(checked(image="slow", release=2))).succeeded
    assert "for kv2 to be ready: members are updated one at a time" in details(shop, "kv3")
    assert (await shop.rollback()).succeeded
    assert (await shop.deploy(checked(image="slow"), force_recreate=True)).succeeded
    assert (await restart(shop)).succeeded
    assert fewest(seen) == 2
    assert sum(len(up) == 2 for _, up in seen) == 12


@pytest.mark.slow
@simulated
async def test_new_leaders_keep_to_one_member_at_a_time(shop: AppCluster):
    await shop.deploy(checked(5))
    seen = watch_running(shop, members(5))
    async with changing_leaders(shop, 0.3):
        assert (await shop.deploy(checked(5, release=2))).succeeded
    assert fewest(seen) == 4


@simulated
async def test_pair_is_updated_one_at_a_time(shop: AppCluster):
    await shop.deploy(checked(2))
    seen = watch_running(shop, KV[:2])
    assert (await shop.deploy(checked(2, release=2))).succeeded
    assert fewest(seen) == 1


@simulated
async def test_member_without_health_check_gets_time_to_rejoin(shop: AppCluster):
    await shop.deploy(app(**members()))
    assert "health check" in shop.notices
    await asyncio.sleep(60)
    seen = watch_running(shop)
    await shop.deploy(app(**members(release=2)))
    back = next(at for at, up in seen[2:] if len(up) == 3)
    next_stop = next(at for at, up in seen if "kv2" not in up)
    assert next_stop - back >= timedelta(seconds=29)


@simulated
async def test_failed_member_stops_the_others(shop: AppCluster):
    await shop.deploy(checked())
    seen = watch_running(shop)
    verdict = await shop.deploy(checked(image="crash", release=2))
    assert "kv1 failed; not deployed because of that: kv2" in verdict.summary
    assert "member kv1 has failed" in details(shop, "kv3")[-1]
    assert "shoal app stop shop/kv1 shop/kv2 shop/kv3" in shop.notices
    assert (releases(shop), fewest(seen)) == ("111", 2)


@simulated
async def test_member_that_is_down_goes_first_even_if_it_depends_on_a_peer(shop: AppCluster):
    def document(release):
        services = members(release=release, **CHECKED)
        services["kv3"]["depends_on"] = {"kv1": {"condition": "service_healthy"}}
        return app(**services)

    await shop.deploy(document(1))
    await break_members(shop, "kv3")
    seen = watch_running(shop)
    assert (await shop.deploy(document(2))).succeeded
    assert (releases(shop), fewest(seen)) == ("222", 2)


@simulated
async def test_last_member_of_the_majority_is_not_stopped(shop: AppCluster):
    await shop.deploy(checked())
    await break_members(shop, "kv3")
    tasks = shop.running("kv1")
    [failure] = (await restart(shop, "kv1")).failures
    assert "kv3 is down" in failure.message
    assert "`shoal app stop shop/kv1 shop/kv2 shop/kv3`" in failure.message
    assert shop.running("kv1") == tasks


@pytest.mark.slow
@simulated
async def test_group_without_a_majority_is_repaired_together(shop: AppCluster):
    await shop.deploy(checked(image="slow"))
    await break_members(shop, "kv2", "kv3")
    started = shop.manager.clock.now()
    assert (await shop.deploy(checked(image="slow", release=2))).succeeded
    assert shop.manager.clock.now() - started < timedelta(seconds=45)


@simulated
async def test_key_lets_one_deploy_update_all_at_once(shop: AppCluster):
    await shop.deploy(checked())
    seen = watch_running(shop)
    await shop.deploy(checked(release=2, **NO_GROUP))
    assert fewest(seen) == 0


@pytest.mark.slow
@simulated
async def test_stopped_members_start_together_with_the_new_version(shop: AppCluster):
    await shop.deploy(checked(image="slow"))
    await stop(shop, *KV)
    started = shop.manager.clock.now()
    assert (await shop.deploy(checked(image="slow", release=2))).succeeded
    assert shop.manager.clock.now() - started < timedelta(seconds=45)


@pytest.mark.slow
@simulated
async def test_later_deploy_waits_for_the_member_that_an_earlier_one_replaces(shop: AppCluster):
    await shop.deploy(checked(5, image="slow"))
    seen = watch_running(shop, members(5))
    await leave(shop, checked(5, image="slow", release=2))
    await asyncio.sleep(45)
    assert (await shop.deploy(checked(5, image="slow", release=3))).succeeded
    assert fewest(seen) == 4


@simulated
async def test_chain_of_dependencies_grows_and_shrinks(shop: AppCluster):
    def chain(count):
        services = members(count, **CHECKED)
        for earlier, name in pairwise(services):
            services[name]["depends_on"] = {earlier: {"condition": "service_started"}}
        return app(**services)

    await shop.deploy(chain(3))
    seen = watch_running(shop)
    assert (await shop.deploy(chain(5))).succeeded
    assert (await shop.deploy(chain(3), remove_orphans=True)).succeeded
    assert fewest(seen) == 2


@with_canaries
async def test_members_take_turns_before_and_after_an_aborted_hold(cluster: CanaryCluster):
    def document(release):
        waits = {name: {"condition": "service_started"} for name in KV}
        front = web(f"web:{release}", volumes=[], depends_on=waits)
        return app(**members(release=release, data=False), web=front)

    shop = cluster.shop
    await shop.deploy(document(1))
    assert (await shop.deploy(document(2), canary=CanaryOptions(preview=True))).is_held
    assert releases(shop) == "222"
    at_once = []
    shop.memory.listen(
        lambda _: at_once.append(sum(update_state(shop.service(n)) in IN_PROGRESS for n in KV))
    )
    await cluster.decide("abort")
    assert (releases(shop), max(at_once)) == ("111", 1)


@simulated
async def test_member_without_a_node_keeps_the_others_until_they_are_stopped(shop: AppCluster):
    await shop.deploy(checked())
    await set_availability(shop, hosts(shop, "kv3").pop(), "drain")
    assert not (await shop.deploy(checked(release=2))).succeeded
    assert "kv3 has no node" in shop.notices
    assert releases(shop, KV[:2]) == "11"
    await stop(shop, *KV)
    await shop.deploy(checked(release=2))
    assert releases(shop, KV[:2]) == "22"
    assert shop.running("kv1")


async def lose_node_of(shop, name):
    node = node_named(shop, hosts(shop, name).pop())
    await shop.manager.write(Update(replace(node, state=NodeState.DOWN)))
    await asyncio.sleep(120)


@pytest.mark.slow
@simulated
async def test_version_that_never_ran_is_no_reason_to_stop_all(shop: AppCluster):
    await shop.deploy(checked())
    assert not (await shop.deploy(checked(image="modern"))).succeeded
    assert "shoal app stop" not in shop.notices
    await lose_node_of(shop, "kv2")
    assert not (await shop.deploy(checked(release=2))).succeeded
    assert "cannot run beside" not in shop.notices
    assert "kv2 has no node" in shop.notices


@simulated
async def test_member_on_a_lost_node_is_replaced_instead_of_restored(shop: AppCluster):
    await shop.deploy(checked())
    await lose_node_of(shop, "kv2")
    assert "bring the node back, or replace this member" in waiting(shop, "kv2")
    assert "shoal volume restore" not in waiting(shop, "kv2")
    tasks = shop.memory.tasks_of_service(shop.service("kv2").id)
    [action] = volume_actions(shop.memory, next(t for t in tasks if t.node_id is None))
    assert "remove this member with its program's own commands" in action.label


@simulated
async def test_backup_is_advised_once_no_member_is_left(shop: AppCluster):
    await shop.deploy(checked(on="w1"))
    await lose_node_of(shop, "kv2")
    assert "shoal volume restore shop_kv2" in waiting(shop, "kv2")


def orders(shop, names=KV):
    specs = [shop.service(name).spec for name in names]
    return {config.order for s in specs for config in (s.update_config, s.rollback_config)}


@simulated
async def test_members_without_volumes_stop_first(shop: AppCluster):
    await shop.deploy(app(**members(data=False), web=service(image="web")))
    assert (orders(shop), orders(shop, ["web"])) == ({"stop-first"}, {"start-first"})
    assert not (await shop.deploy(app(**members(data=False)))).changed
    await shop.deploy(app(kv1=members(data=False, release=2)["kv1"]))
    assert orders(shop) == {"stop-first"}
    own = {"update_config": {"order": "start-first"}}
    await shop.deploy(app(**members(data=False, deploy=own)))
    assert shop.service("kv1").spec.update_config.order == "start-first"


@simulated
async def test_running_members_become_stop_first_with_their_next_tasks(shop: AppCluster):
    with patch.object(Planner, "_members", set()):  # as before 0.4
        await shop.deploy(checked(data=False))
    assert not (await shop.deploy(checked(data=False))).changed
    assert orders(shop) == {"start-first"}
    seen = watch_running(shop)
    await shop.deploy(checked(data=False, release=2))
    assert (orders(shop), fewest(seen)) == ({"stop-first"}, 2)


@simulated
async def test_settings_are_scanned_again_only_after_a_change(shop: AppCluster):
    await shop.deploy(checked())
    groups = groups_of_app(shop.memory, APP)
    assert groups_of_app(shop.memory, APP) is groups
    await shop.deploy(checked(**NO_GROUP))
    assert not groups_of_app(shop.memory, APP)


@simulated
async def test_roles_of_an_app_that_look_like_members_still_start_first(shop: AppCluster):
    role = service(environment={"CLUSTER_URL": "http://web"})
    await shop.deploy(app(web=role, worker=role))
    assert "members of a cluster" in shop.notices
    assert orders(shop, ["web", "worker"]) == {"start-first"}
    role |= {"x-shoal-cluster": "app"}
    await shop.deploy(app(web=role, worker=role), force_recreate=True)
    assert orders(shop, ["web", "worker"]) == {"stop-first"}


@simulated
async def test_member_waits_for_its_rebooting_node_instead_of_joining_another(shop: AppCluster):
    await shop.deploy(checked(data=False))
    name = next(name for name in KV if hosts(shop, name) == {"w1"})
    record = shutdown_of(node_named(shop, "w1").id, shop.manager.clock.now())
    machine = NodeMachine(
        id=NodeMachine.id_for(node_named(shop, "w1").id), report=MachineReport(boot_id="b1")
    )
    await shop.manager.write(Create(machine), Create(record))
    await asyncio.sleep(30)
    assert nodes_of(shop) == Counter(ALL)

    (task,) = map(shop.memory.task, shop.running(name))
    await shop.manager.write(Update(replace(task, desired_state=TaskState.SHUTDOWN)))
    await asyncio.sleep(30)
    assert waiting(shop, name).startswith("waits for node w1 (node is shutting down")
