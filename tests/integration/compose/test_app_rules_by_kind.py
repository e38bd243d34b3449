"""The rules of apps hold for all kinds of service, and at the limits of the store."""

import asyncio

import pytest

from manager.apps.commands.start import Start
from manager.apps.commands.stop import Stop
from manager.apps.commands.version_recorder import VersionRecorder
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.errors import ResourceExhausted
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec, UpdateConfig
from shoal.model.spec.task import ContainerSpec, TaskSpec
from shoal.model.stack_labels import APP_LABEL, IMAGE_LABEL
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import (
    behind,
    deploy,
    docker_update,
    forget_ledger,
    lifecycle,
    scale,
    web,
)

SHOP = """
services:
  web: {image: "web:%d"}
  other: {image: "%s", environment: {DB: "${DB:-one}"}, %s}
"""
KINDS = {
    "job": ("once", "deploy: {mode: replicated-job}, restart: 'no'"),
    "one-shot": ("once", "restart: 'no'"),
    "converted": ("once", ""),
    "cron": ("once", "deploy: {mode: replicated-job, labels: {shoal.job.schedule: '@yearly'}}"),
    "global": ("agent", "deploy: {mode: global}"),
    "autoscaled": ("api", "x-shoal-scale: {min: 2, max: 4, cpu: 50%}"),
    "sidecar": ("proxy", "network_mode: 'service:web'"),
    "idle": ("api", "deploy: {replicas: 0}"),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_rollback_finds_the_releases_that_worked(kind):
    image, keys = KINDS[kind]

    async def test(app):
        for number in (1, 2):
            assert (await app.deploy(SHOP % (number, f"{image}:{number}", keys))).succeeded
            await asyncio.sleep(30)
        assert (await scale(app, web=2)).succeeded
        await lifecycle(app, Stop)
        await app.set(DB="two")
        await lifecycle(app, Start, restarts=False)
        await lifecycle(app, Start, restarts=True)
        assert list(app.cluster.versions().values()) == ["deployed"] * 3

        assert (await app.rollback()).succeeded
        assert app.cluster.images() == {"web": "web:1", "other": f"{image}:1"}
        await app.deploy(SHOP % (3, "crash", keys))
        assert (await app.rollback()).succeeded
        assert app.cluster.images() == {"web": "web:1", "other": f"{image}:1"}
        await asyncio.sleep(30)
        await app.rollback(2)
        await app.rollback()
        assert (web(app), app.env("other"), behind(app)) == ("web:1", {"DB": "two"}, ())
        assert len(app.cluster.running("web")) == 2

    with_app(test)()


async def remove_services(app, *names):
    recorder = VersionRecorder(app.operations, app.clock)
    for name in names:
        await recorder.remove(f"shop_{name}")
    await asyncio.sleep(10)


@with_app
async def test_removed_services_come_back_with_what_they_ran(app):
    await deploy(app, "web:1")
    await deploy(app, "web:2")
    await app.set(DB="two")
    await scale(app, web=2)
    await app.set(WEB="crash")
    for names in (["web"], ["web", "worker"]):
        await remove_services(app, *names)

        assert (await app.rollback()).succeeded
        assert (web(app), app.env("web")["DB"]) == ("web:2", "two")
        assert len(app.cluster.running("web")) == 2


@with_app
async def test_full_store_lets_an_app_scale_down(app):
    await deploy(app, "web:1")
    await scale(app, web=3)
    await docker_update(app, "web", user="nobody")
    for name in "abcd":
        await app.operations.payloads.create_config(PayloadSpec(name=name, data=b"x" * 400_000))
    app.cluster.manager.etcd.files.quota = (await app.operations.store_usage()).file + 200_000
    await asyncio.sleep(10)
    with pytest.raises(ResourceExhausted):
        await deploy(app, "web:2")

    assert (await scale(app, web=1)).succeeded


@pytest.mark.slow
@with_app
async def test_many_large_versions_fail_together(app):
    large = {"image": "api", "environment": {f"TEXT{n}": "${TEXT}" for n in range(10)}}
    services = {f"api{number}": large for number in range(8)}
    services |= {"web": {"image": "${WEB:-web}"}, "worker": {"image": "worker"}}
    await app.deploy(str({"services": services}), shell={"TEXT": "x" * 10_000})
    await lifecycle(app, Stop)
    await app.set(WEB="crash")
    for number in range(5):
        await app.set("worker", LEVEL=str(number))

    assert not (await lifecycle(app, Start, restarts=False)).succeeded
    assert web(app) == "web"


@pytest.mark.parametrize(
    ("hotfix", "restarts", "target"),
    [("crash", 0, "web:1"), ("crash", 7, "web:1"), ("fix", 0, "fix")],
)
def test_adopted_docker_update_is_a_rollback_target_only_if_it_worked(hotfix, restarts, target):
    compose = "services: {web: {image: '%s', deploy: {update_config: {failure_action: pause}}}}"

    async def test(app):
        await app.deploy(compose % "web:1")
        await docker_update(app, "web", image=hotfix)
        await app.deploy(compose % "web:2")
        for _ in range(restarts):  # they push the crashed tasks out of the task history
            await lifecycle(app, Start, restarts=True)
        await forget_ledger(app)

        assert (await app.rollback()).succeeded
        assert web(app) == target

    with_app(test)()


async def stack_deploy(app, action, **images):
    """Send the requests of `docker stack deploy`, with this `failure_action`."""
    recorder = VersionRecorder(app.operations, app.clock)
    recorder.listed_networks([f"{APP_LABEL}=shop"])
    for name, image in images.items():
        spec = ServiceSpec(
            name=f"shop_{name}",
            labels={APP_LABEL: "shop", IMAGE_LABEL: image},
            task_template=TaskSpec(container_spec=ContainerSpec(image=image)),
            update_config=UpdateConfig(failure_action=action),
        )
        if (present := app.cluster.memory.service_named(spec.name)) is None:
            await recorder.create(spec)
        else:
            request = ServiceUpdate(spec=spec, version=present.version)
            await recorder.update(present.id, request)
    await asyncio.sleep(30)


@pytest.mark.slow
@pytest.mark.parametrize("is_adopted", [False, True])
@pytest.mark.parametrize("action", ["pause", "rollback", "continue"])
def test_half_failed_stack_deploy_is_rolled_back_as_a_whole(action, is_adopted):
    async def test(app):
        for number in (1, 2, 2):
            await stack_deploy(app, action, web=f"web:{number}", db=f"db:{number}")
        await stack_deploy(app, action, web="web:3", db="crash")
        if is_adopted:
            await forget_ledger(app)

        for number in (2, 1):
            assert (await app.rollback()).succeeded
            assert app.cluster.images() == {"web": f"web:{number}", "db": f"db:{number}"}

    with_app(test)()


@with_app
async def test_stack_deploy_leaves_no_service_behind_in_values(app):
    await deploy(app, "web:1")
    await app.set(WEB="crash")
    assert behind(app) == ("web",)
    await stack_deploy(app, "rollback", web="web:2", worker="worker:2")

    assert behind(app) == ()


@with_app
async def test_successful_stack_deploy_is_a_whole_release(app):
    await stack_deploy(app, "rollback", web="web:1", db="db:1")
    await stack_deploy(app, "rollback", web="web:2", db="crash")
    assert behind(app) == ("db",)
    for number in (3, 4):
        await stack_deploy(app, "rollback", web=f"web:{number}", db="db:1")

    assert behind(app) == ()
    await app.rollback()
    assert web(app) == "web:3"

    await stack_deploy(app, "rollback", web="web:5", db="crash")
    await stack_deploy(app, "rollback", web="web:5", db="db:1")
    assert behind(app) == ()
    await app.rollback()
    assert web(app) == "web:3"


@pytest.mark.slow
@with_app
async def test_failed_deploys_push_no_release_out(app):
    await deploy(app, "web:1")
    for number in range(11):
        await deploy(app, f"web:{number + 2}", "crash")

    await app.rollback()
    assert web(app) == "web:1"
