"""What a service gets when it begins to use a setting whose stored value has failed."""

from manager.cluster_objects.secrets_and_configs import secret_bytes
from shoal.model.api.apps.settings import SecretsChange
from shoal.model.spec.secrets_and_configs import PayloadSpec
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_kept_values import fail_web_with

DB = "services:\n  db: {image: 'db:1'}\n"
WEB = DB + "  web: {image: 'web:1'}\n"
WITHOUT = "services: {web: {image: 'web:%d'}}"
IN_ENVIRONMENT = "services: {web: {image: 'web:%d', environment: {KEY: '${KEY:-}'}}}"
IN_SECRET = (
    "secrets: {key: {environment: KEY}}\nservices: {web: {image: 'web:1', secrets: [key]}}"
)


@with_app
async def test_secret_whose_removal_has_failed_reaches_no_new_service(app):
    await app.set_secret("web", key=b"leaked")
    await app.deploy(WEB)
    fail_web_with(app, "")
    assert not (await app.change(SecretsChange(remove=("key",)))).succeeded
    await app.deploy(DB, remove_orphans=True)

    api = "  api: {image: 'api:1', secrets: [key]}\nsecrets: {key: {file: key.txt}}"
    await app.deploy(DB + api, {"key.txt": "fresh"})
    assert app.secrets("api") == {"key": b"fresh"}


@with_app
async def test_variable_whose_removal_has_failed_does_not_return(app):
    await app.set(KEY="leaked")
    await app.deploy(IN_ENVIRONMENT % 1)
    fail_web_with(app, "")
    assert not (await app.unset("KEY")).succeeded
    app.cluster.start_fault = lambda _: None
    await app.deploy(WITHOUT % 2)

    await app.deploy(IN_ENVIRONMENT % 3, {".env": "KEY=fresh"})
    assert app.env("web") == {"KEY": "fresh"}


@with_app
async def test_restored_service_keeps_the_variable_whose_removal_has_failed(app):
    await app.set("web", KEY="good")
    await app.deploy(WEB)
    fail_web_with(app, "")
    assert not (await app.unset("KEY")).succeeded
    await app.deploy(DB, remove_orphans=True)

    assert (await app.rollback()).succeeded
    assert app.env("web") == {"KEY": "good"}


@with_app
async def test_each_restored_service_gets_the_secret_that_it_has_worked_with(app):
    both = DB + "  web: {image: 'web:%d', secrets: [key]}\n"
    both += "  worker: {image: 'worker:1', secrets: [key]}\n"
    await app.set_secret(key=b"old")
    await app.deploy(both % 1)
    fail_web_with(app, "new")
    await app.set_secret(key=b"new")
    await app.deploy(both % 2)
    await app.deploy(DB, remove_orphans=True)

    await app.rollback()
    assert (app.secrets("web"), app.secrets("worker")) == ({"key": b"old"}, {"key": b"new"})


@with_app
async def test_failed_variable_is_unset_if_no_kept_version_has_another_value(app):
    await app.set(KEY="good")
    await app.deploy(IN_ENVIRONMENT % 1)
    fail_web_with(app, "bad")
    assert not (await app.set(KEY="bad")).succeeded
    app.cluster.start_fault = lambda _: None
    for number in range(2, 14):
        await app.deploy(WITHOUT % number)

    await app.deploy(IN_ENVIRONMENT % 20)
    assert app.env("web") == {"KEY": ""}


@with_app
async def test_new_service_gets_the_external_secret_that_another_one_keeps(app):
    text = (
        "secrets: {key: {external: true}}\nservices:\n  web: {image: 'web:1', secrets: [key]}\n"
    )
    await app.operations.payloads.create_secret(PayloadSpec(name="key", data=b"good"))
    await app.deploy(text)
    fail_web_with(app, "bad")
    assert not (await app.set_secret(key=b"bad")).succeeded

    await app.deploy(text + "  worker: {image: 'worker:1', secrets: [key]}\n")
    assert app.secrets("worker") == {"key": b"good"}


@with_app
async def test_removed_secret_of_an_earlier_version_blocks_no_deploy(app):
    await app.deploy(IN_SECRET, {".env": "KEY=good"})
    fail_web_with(app, "bad")
    assert not (await app.set(KEY="bad")).succeeded
    app.cluster.start_fault = lambda _: None
    await app.deploy(WITHOUT % 2)
    for secret in list(app.cluster.memory.secrets()):
        if secret_bytes(app.operations.sealer, secret) == b"good":
            await app.operations.payloads.remove_secret(secret.id)

    assert (await app.deploy(IN_SECRET, {".env": "KEY=fresh"})).succeeded
    assert app.secrets("web") == {"key": b"bad"}
    assert "variable KEY has failed, but web has no other value and gets it" in app.notices
