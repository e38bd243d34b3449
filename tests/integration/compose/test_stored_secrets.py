"""Stored secrets, and what deployers may do with an app's settings."""

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.apps.settings import SecretsChange
from shoal.model.errors import Conflict, InvalidArgument, PermissionDenied
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.stack_labels import APP_LABEL
from tests.integration.compose.settings_app import SettingsApp, with_app

SHOP = """\
services:
  web: {image: "web:1", secrets: [key], environment: {key: "${key:-none}"}}
  db: {image: "db:1"}
"""
OF_FILE = SHOP + "secrets:\n  key: {file: key.txt, name: custom}\n"
PRIVILEGED = """\
services:
  web: {image: "web:1", environment: {LEVEL: "${LEVEL:-info}"}}
  vpn: {image: "vpn:1", cap_add: [NET_ADMIN], command: "${MODE:-run}"}
"""
DEPLOYER = Caller(kind=CallerKind.PERSON, name="ci", role="deployer of shop")


@with_app
async def test_stored_secret_needs_no_definition_and_enters_no_environment(app: SettingsApp):
    with pytest.raises(InvalidArgument, match="store it with `shoal secret set`"):
        await app.deploy(SHOP)
    await app.set_secret(key=b"\xff\x00first")
    await app.deploy(SHOP)
    db = app.cluster.running("db")
    await app.set_secret(key=b"second")
    assert (app.secrets("web"), app.env("web")) == ({"key": b"second"}, {"key": "none"})
    assert (app.secrets("db"), app.cluster.running("db")) == ({}, db)
    assert (await app.listed())["key"].value is None
    assert not (await app.set_secret(key=b"second")).changed


@with_app
async def test_stored_secret_replaces_the_file_also_in_a_rollback(app: SettingsApp):
    await app.deploy(OF_FILE, {"key.txt": "leaked"})
    await app.set_secret(key=b"fresh")
    assert app.secrets("web") == {"key": b"fresh"}
    assert not (await app.deploy(OF_FILE)).changed
    await app.deploy(OF_FILE.replace(":1", ":2"))
    await app.set_secret(key=b"newest")
    for version in (1, 2):
        await app.rollback(version)
        assert app.secrets("web") == {"key": b"newest"}
        assert f"differ from version {version}: secret key" in app.notices


@with_app
async def test_removed_secret_is_not_revived_by_a_rollback(app: SettingsApp):
    await app.set_secret(key=b"leaked")
    await app.deploy(SHOP)
    await app.set_secret("db", other=b"leaked too")
    with pytest.raises(Conflict, match="the secret key is listed by web"):
        await app.change(SecretsChange(remove=("key",)))
    await app.change(SecretsChange(remove=("other",)))
    assert app.secrets("db") == {}
    await app.rollback(2)
    assert app.secrets("db") == {}
    await app.deploy(SHOP.replace("secrets: [key], ", ""))
    await app.change(SecretsChange(remove=("key",)))
    with pytest.raises(InvalidArgument, match="needs the secret key, which was removed"):
        await app.rollback(1)


@with_app
async def test_secret_made_from_a_variable_follows_it(app: SettingsApp):
    await app.deploy(SHOP + "secrets:\n  key: {environment: API}\n", {".env": "API=old\n"})
    await app.set(API="new")
    assert app.secrets("web") == {"key": b"new"}
    await app.rollback(1)
    assert app.secrets("web") == {"key": b"new"}


@with_app
async def test_secret_of_another_owner_is_not_taken_over(app: SettingsApp):
    await app.operations.payloads.create_secret(PayloadSpec(name="shop_key", data=b"guess"))
    with pytest.raises(InvalidArgument, match="does not belong to app shop"):
        await app.set_secret(key=b"guess")


@with_app
async def test_deployer_changes_no_setting_of_a_privileged_service(app: SettingsApp):
    await app.deploy(PRIVILEGED)
    await app.set(MODE="serve")
    with acting_as(DEPLOYER):
        assert (await app.set(LEVEL="debug")).succeeded
        assert (await app.set_secret("web", key=b"mine")).succeeded
        for change in (
            lambda: app.set(MODE="sh"),
            lambda: app.set(MODE="sh", no_deploy=True),
            lambda: app.unset("MODE", no_deploy=True),
            lambda: app.set("vpn", LD_PRELOAD="/x", no_deploy=True),
            lambda: app.set_secret("vpn", other=b"x"),
        ):
            with pytest.raises(PermissionDenied, match="reaches service vpn, which has"):
                await change()
    assert app.container("vpn").args == ("serve",)


@with_app
async def test_deployer_s_value_creates_no_privileged_service(app: SettingsApp):
    text = "services: {web: {image: web, cap_add: ['${CAP:-CHOWN}']}}"
    await app.deploy(text.replace(":-CHOWN", ":-"))
    with acting_as(DEPLOYER):
        with pytest.raises(PermissionDenied, match="needs the role admin"):
            await app.set(CAP="SYS_ADMIN")
        await app.set(CAP="SYS_ADMIN", no_deploy=True)
    for by_admin in (lambda: app.deploy(text), lambda: app.set(OTHER="1")):
        with pytest.raises(PermissionDenied, match="variable CAP, which ci has set"):
            await by_admin()
    assert not app.container("web").capability_add


@with_app
async def test_admin_s_later_deploy_needs_the_admin_s_own_values(app: SettingsApp):
    sidecar = PRIVILEGED + "  side: {image: a, network_mode: 'service:vpn', secrets: [key]}\n"
    with acting_as(DEPLOYER):
        await app.set(MODE="sh")
        await app.set_secret(key=b"mine")
    with pytest.raises(PermissionDenied, match=r"service vpn has .* variable MODE"):
        await app.deploy(sidecar)
    await app.set(MODE="sh")
    with pytest.raises(PermissionDenied, match=r"namespace with shop_vpn.* secret key"):
        await app.deploy(sidecar)
    await app.set_secret(key=b"mine")
    assert (await app.deploy(sidecar)).succeeded


@with_app
async def test_secret_that_a_deployer_replaced_through_docker_is_not_trusted(app: SettingsApp):
    await app.set_secret(key=b"of the admin")
    (secret,) = app.cluster.memory.secrets()
    with acting_as(DEPLOYER):
        spec = PayloadSpec(labels=secret.labels, data=b"mine")
        await app.operations.payloads.update_secret(secret.id, spec, secret.version)
    with pytest.raises(PermissionDenied, match="secret key, which no admin has stored"):
        await app.deploy(PRIVILEGED.replace("cap_add", "secrets: [key], cap_add"))


@with_app
async def test_deployer_s_value_names_no_file_outside_the_project(app: SettingsApp):
    for keys in ("env_file: '${P}'", "volumes: ['${P}:/x']", "build: '${DERIVED}'"):
        files = {"compose.yaml": f"services: {{web: {{image: a, {keys}}}}}", "in": ""}
        files[".env"] = "DERIVED=${P}"
        for path in ("/home/admin", "~/.ssh", "./a/../../b"):
            with acting_as(DEPLOYER):
                await app.set(P=path)
            with pytest.raises(InvalidArgument, match="may only name files inside the project"):
                await app.load(files)
        with acting_as(DEPLOYER):
            await app.set(P="./in")
        assert (await app.load(files)).services


@with_app
async def test_deployer_s_files_do_not_decide_what_an_admin_s_variable_does(app: SettingsApp):
    await app.deploy(PRIVILEGED)
    text = PRIVILEGED.replace("${MODE:-run}", "run${MODE:+ evil}")
    with acting_as(replace(DEPLOYER, role="deployer")):
        await app.deploy(text.replace('"web:1"', '"web:2", cap_add: ["${LEVEL:+SYS_ADMIN}"]'))
    await app.set(MODE="serve")
    assert app.container("vpn").args == ("serve",)
    with pytest.raises(PermissionDenied, match="Compose file that a deployer has deployed"):
        await app.set(LEVEL="debug")


ON_NETWORK = """\
services:
  web: {image: "web:1", networks: [back], environment: {LEVEL: "${LEVEL:-info}"}}
networks:
  back: {external: true, name: "${NET:-shop_own}"}
"""


async def with_networks(app: SettingsApp) -> None:
    """Create a network of this app and one of another, and deploy the app on its own."""
    for name, owner in (("shop_own", "shop"), ("blog_db", "blog")):
        spec = NetworkSpec(name=name, driver="overlay", labels={APP_LABEL: owner})
        await app.operations.networks.create(spec)
    await app.deploy(ON_NETWORK)


@with_app
async def test_stored_value_of_a_limited_user_reaches_no_other_app(app: SettingsApp):
    await with_networks(app)
    before = app.cluster.service("web").spec
    with acting_as(DEPLOYER):
        await app.set(NET="blog_db", no_deploy=True)
    for by_admin in (lambda: app.set(OTHER="1"), lambda: app.deploy(ON_NETWORK)):
        with pytest.raises(PermissionDenied, match="variable NET, which ci has changed"):
            await by_admin()
    assert app.cluster.service("web").spec == before
    assert (await app.set(NET="blog_db")).succeeded


@with_app
async def test_files_of_a_limited_user_take_no_admin_s_value_to_another_app(app: SettingsApp):
    await with_networks(app)
    await app.set(NET="shop_own")
    with acting_as(DEPLOYER):
        await app.deploy(ON_NETWORK.replace(":-shop_own", ":-blog_db").replace("info", "warn"))
    assert (await app.set(LEVEL="debug")).succeeded
    with pytest.raises(PermissionDenied, match="Compose file that a limited user has deployed"):
        await app.unset("NET")


@with_app
async def test_admin_applies_a_limited_user_s_value_that_stays_in_the_app(app: SettingsApp):
    text = "services: {web: {image: 'web:1', command: '${MODE:-run}'}}"
    await app.deploy(text)
    with acting_as(DEPLOYER):
        await app.set(MODE="serve", no_deploy=True)
    assert (await app.set(OTHER="1")).succeeded
    assert app.container("web").args == ("serve",)


@with_app
async def test_advice_for_a_missing_external_secret_lets_the_deploy_succeed(app: SettingsApp):
    compose = """\
services:
  web: {image: "web:1", secrets: [{source: key, target: password}]}
secrets:
  key: {external: true, name: custom}
"""
    with pytest.raises(InvalidArgument, match=r"custom; .*`shoal secret set key --app shop`"):
        await app.deploy(compose)
    await app.set_secret(key=b"first")
    await app.deploy(compose)
    assert app.secrets("web") == {"password": b"first"}


@with_app
async def test_advice_for_a_missing_config_or_network_needs_no_docker(app: SettingsApp):
    for section, advice in (
        ("configs", "with `file:"),
        ("networks", "remove `external: true`"),
    ):
        web = f"services: {{web: {{image: web, {section}: [a]}}}}"
        with pytest.raises(InvalidArgument, match=advice):
            await app.deploy(f"{web}\n{section}: {{a: {{external: true}}}}")
