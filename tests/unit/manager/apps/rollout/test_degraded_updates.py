"""Deploys, rollbacks and restarts while a node is down, drained or paused."""

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from manager.orchestration.tasks.readiness import update_state
from manager.orchestration.updates.journal_entries import entries_of
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.spec_journal import Outcome
from shoal.model.changes import Update
from shoal.model.states import NodeState, TaskState, UpdateState
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, with_canaries
from tests.unit.manager.apps.placed_apps import (
    ALL,
    app,
    node_named,
    service,
    set_availability,
    volume,
)
from tests.unit.manager.apps.test_stop_and_start import restart
from tests.unit.manager.apps.test_updates import update

HOST_PORT = [{"target": 80, "published": "8080", "mode": "host"}]
START_FIRST = {"update_config": {"order": "start-first", "failure_action": "rollback"}}


def limited(image, replicas=3, limit=1, **deploy):
    placement = {"max_replicas_per_node": limit}
    return {"image": image, "deploy": {"replicas": replicas, "placement": placement, **deploy}}


def with_port(image, replicas=3, **deploy):
    return {"image": image, "ports": HOST_PORT, "deploy": {"replicas": replicas, **deploy}}


def reserving(image, cpus="1.5", **deploy):
    resources = {"resources": {"reservations": {"cpus": cpus}}}
    return {"image": image, "deploy": resources | (deploy or {"replicas": 3})}


def everywhere(image):
    return {"image": image, "deploy": {"mode": "global"}}


def with_volumes(image, **more):
    return limited(image, **more) | {"volumes": [volume("data")]}


def one(web):
    return project(web=web) | ({"volumes": {"data": {}}} if "volumes" in web else {})


ONE_PER_NODE = [limited, with_port, reserving, everywhere, with_volumes]


def on_cluster(test):
    """Run a parametrized test's body on a cluster of its own."""
    simulated(test)()


async def set_node(shop, state, hostname="w1", seconds=30):
    """`state` is `down`, `drain`, `pause` or `back`."""
    node = node_named(shop, hostname)
    availability = state if state in ("drain", "pause") else "active"
    changed = replace(
        node,
        state=NodeState.DOWN if state == "down" else NodeState.READY,
        spec=replace(node.spec, availability=availability),
    )
    await shop.manager.write(Update(changed))
    await asyncio.sleep(seconds)


def running(shop, name="web"):
    """Return the node and image of each running task on a node that is not down."""
    found = []
    for task in map(shop.memory.task, shop.running(name)):
        node = shop.memory.node(task.node_id)
        if node.state is not NodeState.DOWN:
            found.append((node.hostname, task.spec.container_spec.image.partition("@")[0]))
    return sorted(found)


def on(image, *hostnames):
    return [(hostname, image) for hostname in hostnames]


def watch(shop, measure, name="web"):
    """Return a list that gets a measure of the running tasks after each change."""
    seen = []
    shop.memory.listen(lambda _: seen.append(measure(running(shop, name))))
    return seen


def most_on_a_node(tasks):
    return max(Counter(hostname for hostname, _ in tasks).values(), default=0)


@pytest.mark.parametrize("state", ["down", "drain", "pause"])
@pytest.mark.parametrize("web", ONE_PER_NODE)
def test_deploy_updates_the_other_nodes_and_the_absent_one_follows(web, state):
    async def test(shop: AppCluster):
        await shop.deploy(one(web("web:1")))
        await set_node(shop, state)
        crowding, counts = watch(shop, most_on_a_node), watch(shop, len)
        assert (await shop.deploy(one(web("web:2")))).succeeded
        await asyncio.sleep(5)
        kept = on("web:1", "w1") if state == "pause" else []
        assert running(shop) == on("web:2", "m1", "m2") + kept
        assert min(counts) >= 1 + len(kept)
        if (web, state) != (everywhere, "drain"):
            assert "warning: service web" in shop.notices
            assert f"w1 is {state}" in shop.notices
        assert shop.versions() == {1: "deployed", 2: "deployed"}
        assert entries_of(shop.memory, shop.service("web"))[-1].outcome is Outcome.WORKED

        await set_node(shop, "back")
        assert running(shop) == on("web:2", *ALL)
        assert web is everywhere or max(crowding) == 1

    on_cluster(test)


@pytest.mark.parametrize("web", [limited, with_port, reserving])
def test_rollbacks_and_restart_work_while_a_node_is_down(web):
    async def test(shop: AppCluster):
        await shop.deploy(one(web("web:1")))
        await set_node(shop, "down")
        await shop.deploy(one(web("web:2")))
        (failure,) = (await shop.deploy(one(web("crash")))).failures
        assert failure.outcome == "web was rolled back: 2 of 3 tasks running"
        assert running(shop) == on("web:2", "m1", "m2")
        assert (await shop.rollback(1)).succeeded
        before = shop.running("web")
        assert (await restart(shop)).succeeded
        assert len(shop.running("web") - before) == 2
        await set_node(shop, "back")
        assert running(shop) == on("web:1", *ALL)

    on_cluster(test)


@simulated
async def test_moved_tag_is_rolled_out_while_a_node_is_down(shop: AppCluster):
    await shop.deploy(one(limited("web:1")))
    await set_node(shop, "down")
    before, shop.release = shop.running("web"), 2
    assert (await update(shop)).succeeded
    assert len(shop.running("web") - before) == 2


@pytest.mark.parametrize("state", ["down", "drain", "pause"])
def test_sidecar_waits_with_its_owner(state):
    def document(number):
        proxy = {"image": f"proxy:{number}", "network_mode": "service:web"}
        return project(web=limited(f"web:{number}"), proxy=proxy | {"deploy": {"replicas": 3}})

    async def test(shop: AppCluster):
        assert (await shop.deploy(document(1))).succeeded
        await set_node(shop, state)
        assert (await shop.deploy(document(2))).succeeded
        await set_node(shop, "back")
        assert running(shop) == on("web:2", *ALL)
        assert running(shop, "proxy") == on("proxy:2", *ALL)

    on_cluster(test)


@simulated
async def test_start_first_update_of_a_full_cluster_keeps_every_replica(shop: AppCluster):
    await shop.deploy(one(limited("web:1", **START_FIRST)))
    await set_node(shop, "down")
    counts = watch(shop, len)
    assert (await shop.deploy(one(limited("web:2", **START_FIRST)))).succeeded
    assert min(counts) == 2
    await set_node(shop, "back")
    assert running(shop) == on("web:2", *ALL)


@simulated
async def test_first_deploy_succeeds_while_a_node_is_down(shop: AppCluster):
    await set_node(shop, "down")
    assert (await shop.deploy(one(limited("web:1")))).succeeded
    assert "of 3 waits for a node, because w1 is down" in shop.notices
    assert not (await shop.deploy(one(limited("web:1")))).changed


@with_canaries
async def test_service_with_a_domain_is_updated_without_room_for_a_canary(
    cluster: CanaryCluster,
):
    shop, domain = cluster.shop, {"x-shoal-domain": "shop.test:80"}
    await shop.deploy(one(reserving("web:1") | domain))
    await set_node(shop, "down")
    assert (await shop.deploy(one(reserving("web:2") | domain))).succeeded
    assert running(shop) == on("web:2", "m1", "m2")


@pytest.mark.parametrize("hostname", ALL)
@pytest.mark.parametrize("web", [limited, everywhere])
def test_node_that_goes_down_during_the_update_does_not_fail_it(web, hostname):
    async def test(shop: AppCluster):
        await shop.deploy(one(web("web:1")))
        deploy = shop.start(shop.deploy(one(web("slow:2"))))
        await asyncio.sleep(45)
        for task in shop.memory.tasks_of_node(node_named(shop, hostname).id):
            shop.silenced.add(task.id)
        await set_node(shop, "down", hostname)
        assert (await deploy).succeeded
        assert running(shop) == on("slow:2", *(name for name in ALL if name != hostname))

    on_cluster(test)


@simulated
async def test_deploy_waits_for_a_silent_node_and_begins_no_further_replica(shop: AppCluster):
    await shop.deploy(one(limited("web:1")))
    silent = replace(node_named(shop, "w1"), lost_since=shop.manager.clock.now())
    await shop.manager.write(Update(silent))
    deploy = shop.start(shop.deploy(one(limited("web:2"))))
    await asyncio.sleep(14)
    assert update_state(shop.service("web")) is UpdateState.UPDATING
    await set_node(shop, "down")
    assert (await deploy).succeeded


@pytest.mark.parametrize(("replicas", "succeeds"), [(6, True), (7, False)])
def test_more_replicas_keep_the_limit_while_a_node_is_drained(replicas, succeeds):
    async def test(shop: AppCluster):
        await shop.deploy(one(limited("web:1", 4, limit=2)))
        await set_availability(shop, "w1", "drain")
        crowding = watch(shop, most_on_a_node)
        verdict = await shop.deploy(one(limited("web:2", replicas, limit=2)))
        await asyncio.sleep(30)
        assert verdict.succeeded is succeeds
        assert running(shop) == on("web:2" if succeeds else "web:1", "m1", "m1", "m2", "m2")
        assert max(crowding) == 2

    on_cluster(test)


@pytest.mark.parametrize(
    "release",
    [
        limited("web:2", placement={"constraints": ["node.hostname==typo"]}),
        limited("web:2", placement={"constraints": ["node.hostname==w1"]}),
        reserving("web:2", cpus="3"),
    ],
    ids=["no node matches", "no task ran", "too large"],
)
def test_release_that_runs_nowhere_is_rolled_back(release):
    async def test(shop: AppCluster):
        await shop.deploy(one(limited("web:1")))
        await set_node(shop, "down")
        (failure,) = (await shop.deploy(one(release))).failures
        assert failure.outcome == "web was rolled back: 2 of 3 tasks running"
        assert running(shop) == on("web:1", "m1", "m2")

    on_cluster(test)


@simulated
async def test_release_that_leaves_a_running_replica_no_room_is_rolled_back(shop: AppCluster):
    await shop.deploy(one(reserving("web:1", cpus="0.5")))
    await set_node(shop, "down")
    assert not (await shop.deploy(one(reserving("web:2")))).succeeded
    assert [image for _, image in running(shop)] == ["web:1"] * 3


@simulated
async def test_scaling_beyond_the_room_that_is_left_still_fails(shop: AppCluster):
    await shop.deploy(one(limited("web:1", 2)))
    await set_node(shop, "drain")
    assert not (await shop.scale(ScaleRequest(replicas={"web": 3}))).succeeded


@simulated
async def test_dry_run_reports_waiting_replicas_as_a_warning(shop: AppCluster):
    await shop.deploy(one(limited("web:1")))
    await set_node(shop, "down")
    assert (await shop.plan(one(limited("web:2"))))["web"].unplaced == 0
    assert (await shop.plan(one(limited("web:2", 4))))["web"].unplaced


def with_database(image="web:1", db="db:1", **web):
    database = service(volume("data"), on="w1") | {"image": db}
    return app(web=service(on="m1", **web) | {"image": image}, db=database)


@simulated
async def test_unchanged_service_on_a_down_node_is_only_a_warning(shop: AppCluster):
    await shop.deploy(with_database())
    await set_node(shop, "down")
    assert not (await shop.deploy(with_database())).succeeded  # it has achieved nothing
    assert (await shop.deploy(with_database("web:2"))).succeeded
    assert "warning: service db: replica 1 of 1 waits" in shop.notices
    assert (await restart(shop)).succeeded
    assert not (await restart(shop, "db")).succeeded
    await set_node(shop, "back")
    assert running(shop, "db") == on("db:1", "w1")
    assert update_state(shop.service("db")) is UpdateState.COMPLETED


@simulated
async def test_changed_service_on_a_down_node_is_rolled_back(shop: AppCluster):
    await shop.deploy(with_database())
    await set_node(shop, "down")
    (failure,) = (await shop.deploy(with_database("web:2", "db:2"))).failures
    assert (failure.service, failure.rolled_back) == ("db", True)
    await set_node(shop, "back")
    assert running(shop, "db") == on("db:1", "w1")


@simulated
async def test_service_is_not_updated_while_its_dependency_has_no_node(shop: AppCluster):
    needs = {"depends_on": after("", "db", "started")["depends_on"]}
    await shop.deploy(with_database(**needs))
    await set_node(shop, "down")
    assert not (await shop.deploy(with_database("web:2", **needs))).succeeded
    assert running(shop) == on("web:1", "m1")


def members(image):
    return with_volumes(image) | {"hostname": "kv{{.Task.Slot}}"}


@simulated
async def test_members_in_one_service_keep_their_majority(shop: AppCluster):
    await shop.deploy(one(members("kv:1")))
    await set_node(shop, "down")
    counts = watch(shop, len)
    assert not (await shop.deploy(one(members("kv:2")))).succeeded
    assert "majority" in shop.notices
    assert running(shop) == on("kv:1", "m1", "m2")
    assert min(counts) == 2


@pytest.mark.parametrize(
    "web",
    [
        lambda image: with_port(image, **START_FIRST),
        reserving,
        lambda image: reserving(image, mode="global"),
    ],
    ids=["host-mode port", "reservations", "global"],
)
def test_start_first_update_stops_first_where_nothing_else_fits(web):
    async def test(shop: AppCluster):
        await shop.deploy(one(web("web:1")))
        order = shop.service("web").spec.update_config.order
        counts = watch(shop, len)
        assert (await shop.deploy(one(web("web:2")))).succeeded
        assert "service web stops each old task first" in shop.notices
        assert running(shop) == on("web:2", *ALL)
        assert min(counts) == 2
        assert order == shop.service("web").spec.update_config.order == "start-first"
        assert not (await shop.deploy(one(web("crash")))).succeeded
        assert running(shop) == on("web:2", *ALL)

    on_cluster(test)


@simulated
async def test_start_first_update_waits_for_the_port_of_a_stopping_task(shop: AppCluster):
    await shop.deploy(one(with_port("draining:1", 2, **START_FIRST)))
    wanted = []

    def note(_):
        tasks = shop.memory.tasks_of_service(shop.service("web").id)
        wanted.append(sum(t.wanted and t.status.state is TaskState.RUNNING for t in tasks))

    shop.memory.listen(note)
    document = one(with_port("web:2", 2, **START_FIRST) | {"stop_grace_period": "30s"})
    assert (await shop.deploy(document)).succeeded
    assert min(wanted) == 2
    assert "stops each old task first" not in shop.notices
