"""Restarts, removals and edits of `replicas` do what Compose does, or say why not."""

import asyncio
import json
import re

import pytest
from msgspec.structs import replace

from manager.apps.commands.restart_scope import restart_scope
from manager.apps.commands.start import Start
from manager.apps.history.versions import stored_versions
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.api import Role
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.changes import Update
from shoal.model.objects import TaskStatus
from shoal.model.states import NodeState, TaskState
from tests.doubles.git_jobs import person
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_kept_files import Shop
from tests.unit.manager.apps.app_cluster import APP
from tests.unit.manager.apps.rollout.test_rollout_rights import account
from tests.unit.manager.apps.test_stop_and_start import _run, live, start, stop
from tests.unit.manager.apps.volumes.test_container_data import Nodes
from tests.unit.manager.automation.git.git_cluster import GitCluster, with_git


def compose(**services: str) -> str:
    """Each service has the image `v1`, unless it names one."""
    return "services:\n" + "".join(
        f"  {key}: {{{'' if 'image' in rest else 'image: v1, '}{rest}}}\n"
        for key, rest in services.items()
    )


def follows(other: str) -> str:
    return f"depends_on: {{{other}: {{condition: service_started, restart: true}}}}"


async def restarted(app: SettingsApp, *names: str) -> set[str]:
    """Restart as the handler does, and return the services that have got new tasks."""
    cluster = app.cluster
    before = {key: cluster.running(key) for key in cluster.images()}
    scope = await restart_scope(app.operations, APP, names)
    assert (await _run(cluster, Start, names, restarts=True, scope=scope)).succeeded
    app.notices = cluster.notices
    return {key for key, tasks in before.items() if cluster.running(key) - tasks}


@with_app
async def test_restart_reaches_the_dependents_that_ask_for_it(app: SettingsApp):
    await app.deploy(
        compose(
            db="",
            api=follows("db"),
            web=follows("api"),
            linked="links: [db]",
            plain="depends_on: [db]",
            sidecar="network_mode: 'service:api'",
        )
    )
    assert await restarted(app, "db") == {"db", "api", "web", "linked", "sidecar"}
    memory = app.cluster.memory
    (db,), (api,) = (map(memory.task, app.cluster.running(key)) for key in ("db", "api"))
    assert api.created_at >= db.status.timestamp, "a dependent waits for its dependency"
    assert await restarted(app, "web") == {"web"}
    assert not app.notices


@with_app
async def test_restart_starts_nothing_for_a_dependent_and_says_so(app: SettingsApp):
    both = "links: [db], depends_on: [cache]"
    job = f"image: once, deploy: {{mode: replicated-job}}, {follows('db')}"
    vpn = f"cap_add: [SYS_ADMIN], {follows('db')}"
    await app.deploy(compose(db="", cache="", web=both, off=follows("db"), seed=job, vpn=vpn))
    await stop(app.cluster, "cache", "off")
    await app.cluster.manager.create(account(Role.DEPLOYER))
    with acting_as(person("ann", "deployer")):
        assert await restarted(app, "db") == {"db", "web"}
    assert "`shoal app start shop/off`" in app.notices
    assert "`shoal run shop/seed`" in app.notices
    assert "only an admin may run `shoal app restart shop/vpn`" in app.notices


@with_git
async def test_route_restarts_only_the_dependents_that_its_caller_may(api: GitCluster):
    cluster, keys = api.shop, ("db", "web", "vpn")
    vpn = f"cap_add: [SYS_ADMIN], {follows('db')}"
    await SettingsApp(cluster).deploy(compose(db="", web=follows("db"), vpn=vpn))
    before = {key: cluster.running(key) for key in keys}
    await cluster.manager.create(account(Role.DEPLOYER))
    await api.send("POST", "shop/restart", {"Services": ["db"]}, person("ann", "deployer"))
    assert {key for key in keys if cluster.running(key) != before[key]} == {"db", "web"}


@with_git
async def test_route_asks_before_a_dependent_loses_its_containers_data(api: GitCluster):
    await SettingsApp(api.shop).deploy(compose(db="", web=follows("db")))
    api.manager.outside.ask_agent = Nodes(api.shop).answer
    (line,) = await api.send("POST", "shop/restart", {"Services": ["db"], "Confirmed": []})
    assert [risk["Service"] for risk in json.loads(line)["Unconfirmed"]] == ["db", "web"]


@with_app
async def test_restart_runs_no_finished_seed_again(app: SettingsApp):
    once = "image: once, restart: 'no', links: [db]"
    text = compose(db="volumes: ['data:/data']", seed=once)
    await app.deploy(text + "volumes: {data: {}}")
    await asyncio.sleep(10)
    memory, seed = app.cluster.memory, app.cluster.service("seed").id
    before = {task.id for task in memory.tasks_of_service(seed)}
    await restarted(app, "db")
    assert {task.id for task in memory.tasks_of_service(seed)} == before
    assert "`shoal app start shop/seed`" in app.notices
    await start(app.cluster, "seed")
    assert {task.id for task in memory.tasks_of_service(seed)} - before


@with_app
async def test_dependent_keeps_running_if_the_restart_of_its_dependency_fails(app: SettingsApp):
    cluster = app.cluster
    await app.deploy(compose(db="", web=follows("db")))
    before = cluster.running("web")
    cluster.start_fault = lambda _: TaskStatus(state=TaskState.FAILED, err="exit 1")
    scope = await restart_scope(app.operations, APP, ["db"])
    verdict = await _run(cluster, Start, ["db"], restarts=True, scope=scope)
    assert "db failed; skipped because of that: web" in verdict.summary
    assert cluster.running("web") == before


@with_app
async def test_restart_says_that_edited_files_need_a_deploy(app: SettingsApp):
    text = compose(bound="volumes: ['./a.conf:/a.conf:ro']", key="secrets: [key]", plain="")
    text += "secrets: {key: {file: key}}\n"
    await app.deploy(text, {"a.conf": "old", "key": "k"})
    await restarted(app)
    assert "bound, key" in app.notices
    assert "`shoal deploy`" in app.notices
    await restarted(app, "plain")
    assert not app.notices
    assert (await app.deploy(text, {"a.conf": "new", "key": "k"})).changed


@with_app
async def test_removal_stops_clients_before_what_they_depend_on(app: SettingsApp):
    cluster = app.cluster
    draining = "image: draining, depends_on: [%s]"  # it takes 25 s to stop
    await app.deploy(compose(db="", api=draining % "db", web=draining % "api"))
    removal = cluster.start(cluster.remover.remove())
    for seconds, wanted in ((20, {"shop_db", "shop_api"}), (25, {"shop_db"})):
        await asyncio.sleep(seconds)
        assert {task.service_spec.name for task in live(cluster) if task.wanted} == wanted
    assert not (await removal).is_stopping
    assert not cluster.images()
    assert not stored_versions(cluster.memory, APP)


@with_app
async def test_removal_does_not_wait_for_ever_for_a_client(app: SettingsApp):
    cluster = app.cluster
    await app.deploy(compose(db="", web="depends_on: [db]"))
    cluster.silenced |= cluster.running("web")
    async with asyncio.timeout(120):
        assert (await cluster.remover.remove()).is_stopping
    assert not cluster.images()


@with_app
async def test_removal_waits_for_no_client_on_a_lost_node(app: SettingsApp):
    cluster = app.cluster
    await app.deploy(compose(db="", web="depends_on: [db], stop_grace_period: 1h"))
    cluster.silenced |= (tasks := cluster.running("web"))
    node = cluster.memory.node(cluster.memory.task(*tasks).node_id)
    removal = cluster.start(cluster.remover.remove())
    await asyncio.sleep(5)
    await cluster.manager.write(Update(replace(node, state=NodeState.DOWN)))
    async with asyncio.timeout(10):
        result = await removal
    assert not cluster.images()
    assert result.is_stopping
    assert re.match(rf"(db and )?web may still run on {node.name},", result.unconfirmed)


@with_app
async def test_interrupted_removal_keeps_its_order_when_it_is_repeated(app: SettingsApp):
    cluster = app.cluster
    await app.deploy(compose(db="", web="image: draining, depends_on: [db]"))
    for _ in range(2):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(10):
                await cluster.remover.remove()
        assert {task.service_spec.name for task in live(cluster) if task.wanted} == {"shop_db"}
    assert not (await cluster.remover.remove()).is_stopping
    assert not cluster.images()


@pytest.mark.parametrize("none", ["deploy: {replicas: 0}", "scale: 0"])
def test_deleting_zero_replicas_starts_one(none: str):
    async def test(app: SettingsApp) -> None:
        await app.deploy(compose(web=none))
        assert (await app.deploy(compose(web=""))).changed
        assert len(app.cluster.running("web")) == 1
        assert not (await app.deploy(compose(web=""))).changed
        assert "replica" not in app.notices

    with_app(test)()


@with_app
async def test_zero_that_an_earlier_release_has_kept_stays(app: SettingsApp):
    await app.deploy(compose(web="scale: 0"))
    with pytest.MonkeyPatch.context() as earlier:  # it stored the files, and started nothing
        earlier.setattr("manager.apps.render.app.with_unset_replicas", lambda *given: given[-1])
        await app.deploy(compose(web=""))
    assert not (await app.deploy(compose(web=""))).changed
    assert "`shoal scale shop/web=1`" in app.notices


@pytest.mark.parametrize("first", ["", "deploy: {replicas: 2}"])
def test_deploy_keeps_a_scale_to_zero_and_says_so_each_time(first: str):
    async def test(app: SettingsApp) -> None:
        await app.deploy(compose(web=first))
        await app.cluster.scale(ScaleRequest(replicas={"web": 0}))
        for _ in range(2):
            assert not (await app.deploy(compose(web=""))).changed
            assert "`shoal scale shop/web=1`" in app.notices
        await app.cluster.scale(ScaleRequest(replicas={"web": 1}))
        assert len(app.cluster.running("web")) == 1

    with_app(test)()


@with_app
async def test_deleting_more_replicas_keeps_them_and_says_so_once(app: SettingsApp):
    await app.deploy(compose(web="deploy: {replicas: 3}"))
    assert not (await app.deploy(compose(web=""))).changed
    assert "service web keeps its 3 replicas" in app.notices
    await app.deploy(compose(web=""))
    assert "replicas" not in app.notices


@with_app
async def test_deleting_zero_replicas_in_the_editor_starts_one(app: SettingsApp):
    text = compose(db="", web="deploy: {replicas: 0}, depends_on: [db]")
    assert (await app.deploy(text, services=("web",))).succeeded
    assert (len(app.cluster.running("db")), len(app.cluster.running("web"))) == (1, 0)
    await Shop(app.cluster).apply("deploy: {replicas: 0}, ", "")
    assert len(app.cluster.running("web")) == 1
