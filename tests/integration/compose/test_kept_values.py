"""Pending and failed values stay out of services, in every way in which a value reaches one."""

import pytest

from manager.apps.files.admin_only_stand_ins import Withheld
from manager.apps.render.values import restored_spec
from manager.apps.services.service_specs import resolved
from manager.apps.services.spec_entries import container_of
from manager.cluster_objects.secrets_and_configs import secret_bytes
from shoal.model.api.apps.settings import SecretsChange
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import TaskStatus
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.states import TaskState
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import behind, web
from tests.integration.compose.test_settings_in_editor import edit

SHOP = """
services:
  web: {image: "web:%d", %s}
  worker: {image: "worker:%d", %s}
%s
"""
SECRET, CONFIG = "secrets: [key]", "configs: [key]"
WAYS = {
    "stored secret": (SECRET, "secrets: {key: {file: absent}}"),
    "secret over a file": (SECRET, "secrets: {key: {file: key.txt}}"),
    "secret over an external one": (SECRET, "secrets: {key: {external: true}}"),
    "secret over a variable": (SECRET, "secrets: {key: {environment: KEY}}"),
    "stored named secret": ("", ""),
    "stored named variable": ("", ""),
    "stored variable in a file": (SECRET, "secrets: {key: {environment: KEY}}"),
    "variable in a file": (SECRET, "secrets: {key: {environment: KEY}}"),
    "stored variable in a config": (CONFIG, "configs: {key: {content: '${KEY}'}}"),
}


def value_in(app, spec):
    container, memory, sealer = container_of(spec), app.cluster.memory, app.operations.sealer
    files = [secret_bytes(sealer, memory.secret(one.secret_id)) for one in container.secrets]
    files += [memory.config(one.config_id).data for one in container.configs]
    entries = (entry[4:] for entry in container.env if entry.startswith("KEY="))
    return "".join((*map(bytes.decode, files), *entries))


def values(app):
    return [value_in(app, app.cluster.service(name).spec) for name in ("web", "worker")]


def fail_web_with(app, value):
    def fault(task):
        if task.service_spec.name == "shop_web" and value_in(app, task.service_spec) == value:
            return TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (1)")
        return None

    app.cluster.start_fault = fault


def deploy(app, way, number):
    use, definition = WAYS[way]
    files = {"key.txt": "good", ".env": "KEY=good"}
    return app.deploy(SHOP % (number, use, number, use, definition), files)


def store(app, way, value, **options):
    named = ("web", "worker") if "named" in way else ()
    if "secret" in way:
        return app.change(SecretsChange(set={"key": value.encode()}, services=named, **options))
    return app.set(*named, KEY=value, **options)


async def deploy_twice(app, way):
    await app.operations.payloads.create_secret(PayloadSpec(name="key", data=b"good"))
    if "stored" in way:
        await store(app, way, "good")
    await deploy(app, way, 1)
    await deploy(app, way, 2)


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_pending_and_failed_values_stay_where_they_are(way):
    async def test(app):
        await deploy_twice(app, way)
        fail_web_with(app, "bad")
        await store(app, way, "bad", no_deploy=True)
        await app.rollback()
        assert (web(app), values(app), behind(app)) == ("web:1", ["good", "good"], ())

        assert not (await app.set()).succeeded
        tasks = app.cluster.running("web"), app.cluster.running("worker")
        assert (await deploy(app, way, 1)).succeeded
        assert (app.cluster.running("web"), app.cluster.running("worker")) == tasks
        for command in (lambda: deploy(app, way, 3), lambda: app.set(A="1"), app.rollback):
            assert (await command()).succeeded
            assert (values(app), behind(app)) == (["good", "bad"], ("web",))
            assert "has failed" in app.notices
        await deploy(app, way, 3)
        await edit(app, "web:3", "web:4")
        assert values(app) == ["good", "bad"]
        await store(app, way, "new")
        assert (values(app), behind(app)) == (["new", "new"], ())

    with_app(test)()


@pytest.mark.parametrize("way", ["stored named secret", "stored named variable"])
def test_pending_and_failed_removals_leave_the_value(way):
    async def test(app):
        await deploy_twice(app, way)
        fail_web_with(app, "")
        if "secret" in way:
            await app.change(SecretsChange(remove=("key",), no_deploy=True))
        else:
            await app.unset("KEY", no_deploy=True)
        await app.rollback()
        assert (web(app), values(app)) == ("web:1", ["good", "good"])

        assert not (await app.set()).succeeded
        for command in (lambda: deploy(app, way, 3), app.rollback):
            assert (await command()).succeeded
            assert (values(app), behind(app)) == (["good", ""], ("web",))

    with_app(test)()


@pytest.mark.parametrize("is_stored", [True, False])
def test_failed_variable_reaches_no_mount(is_stored):
    compose = "services: {web: {image: 'web:%d', environment: [KEY], volumes: ['/${KEY}']}}"

    async def test(app):
        if is_stored:
            await app.set(KEY="good")
        await app.deploy(compose % 1, shell={"KEY": "good"})
        fail_web_with(app, "bad")
        assert not (await app.set(KEY="bad")).succeeded

        assert (await app.deploy(compose % 2, shell={"KEY": "good"})).succeeded
        assert [mount.target for mount in app.container("web").mounts] == ["/good"]
        assert (await app.listed())["KEY"].failed

    with_app(test)()


@with_app
async def test_failed_variable_is_refused_in_a_new_mount(app):
    compose = "services: {web: {image: 'web:1', environment: [KEY], volumes: [%s]}}"
    await app.deploy(compose % "")
    fail_web_with(app, "bad")
    await app.set(KEY="bad")

    with pytest.raises(FailedPrecondition, match="value of KEY has failed"):
        await app.deploy(compose % "'/${KEY}'")


@with_app
async def test_changed_config_gets_the_value_of_each_service(app):
    way = "stored variable in a config"
    await deploy_twice(app, way)
    fail_web_with(app, "bad")
    await store(app, way, "bad")

    await app.deploy(SHOP % (2, CONFIG, 2, CONFIG, "configs: {key: {content: '${KEY}!'}}"))
    assert values(app) == ["good!", "bad!"]


@pytest.mark.parametrize("way", ["stored variable in a file", "stored variable in a config"])
def test_restored_spec_gets_the_running_content(way):
    async def test(app):
        await deploy_twice(app, way)
        old, memory = app.cluster.service("web").spec, app.cluster.memory
        await store(app, way, "better")
        fail_web_with(app, "bad")
        await store(app, way, "bad")

        spec, _ = restored_spec(memory, app.operations.sealer, old, Withheld())
        assert value_in(app, resolved(memory, spec, None)) == "better"

    with_app(test)()


@with_app
async def test_deploy_says_that_a_service_without_another_value_gets_a_failed_secret(app):
    with_secret = 'services: {web: {image: "web:1", secrets: [key]}}'
    await app.set_secret(key=b"good")
    await app.deploy(with_secret)
    fail_web_with(app, "bad")
    assert not (await app.set_secret(key=b"bad")).succeeded
    await app.deploy(with_secret)
    assert "gets it" not in app.notices

    app.cluster.start_fault = lambda _: None
    await app.deploy('services: {web: {image: "web:2"}}')
    await app.deploy(with_secret)
    assert app.secrets("web") == {"key": b"bad"}
    assert "secret key has failed, but web has no other value and gets it" in app.notices


@with_app
async def test_failed_variable_that_no_service_uses_gives_way_to_the_last_that_worked(app):
    with_variable = 'services: {web: {image: "web:1", environment: {KEY: "${KEY:?}"}}}'
    await app.set(KEY="good")
    await app.deploy(with_variable)
    fail_web_with(app, "bad")
    assert not (await app.set(KEY="bad")).succeeded
    for comes_back in (app.rollback, lambda: app.deploy(with_variable)):
        await app.deploy('services: {web: {image: "web:2"}}')
        assert (await comes_back()).succeeded
        assert app.env("web") == {"KEY": "good"}
