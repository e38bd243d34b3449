"""A pending value has the rights of whoever set it, whoever applies it."""

import pytest

from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.settings import VariablesChange
from shoal.model.errors import InvalidArgument, PermissionDenied
from shoal.model.spec.secrets_and_configs import PayloadSpec
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_stored_secrets import DEPLOYER
from tests.integration.compose.test_variable_uses import UNLIMITED
from tests.integration.compose.test_withheld_variables import (
    SHOP,
    STAND_IN,
    deployed,
    nodes_without_volumes_or_images,  # noqa: F401
    revealed,
    with_entry,
)

LOOKUPS = {
    "environment": with_entry("${EXTRA:-LOG}"),
    "config": SHOP.replace("environment: ['LOG", "configs: [page], environment: ['LOG")
    + "configs: {page: {environment: '${EXTRA:-LOG}'}}\n",
}
ADMIN_COMMANDS = {
    "env set": lambda app, _: app.set(LOG="debug"),
    "env apply": lambda app, _: app.change(VariablesChange()),
    "secret set": lambda app, _: app.set_secret(other=b"x"),
    "deploy": lambda app, text: app.deploy(text),
}


@pytest.mark.parametrize("author", [None, UNLIMITED, DEPLOYER])
@pytest.mark.parametrize("lookup", LOOKUPS)
def test_deployer_s_value_does_not_select_a_withheld_variable(author, lookup):
    @with_app
    async def run(app: SettingsApp) -> None:
        await app.set(LOG="info")
        await deployed(app, text := LOOKUPS[lookup])
        if author:
            with acting_as(author):
                await app.deploy(text.replace("web:1", "web:2"))
        before = app.cluster.service("web").spec
        with acting_as(author or DEPLOYER):
            with pytest.raises(PermissionDenied, match="only admins may"):
                await app.set(EXTRA="VPN")
            await app.set(EXTRA="VPN", no_deploy=True)
        for command in ADMIN_COMMANDS.values():
            with pytest.raises((PermissionDenied, InvalidArgument), match="EXTRA"):
                await command(app, text)
        assert app.cluster.service("web").spec == before
        assert await revealed(app) == STAND_IN
        assert (await app.unset("EXTRA")).succeeded

    run()


@pytest.mark.parametrize("command", ADMIN_COMMANDS)
@pytest.mark.parametrize(
    ("listed", "name", "value"),
    [("${WHICH:-own}", "own", "root"), ("own", "${WHICH:-own}", "root")],
)
def test_deployer_s_value_attaches_no_secret(command, listed, name, value):
    text = (
        f"services: {{web: {{image: web, secrets: ['{listed}']}}}}\n"
        f"secrets: {{own: {{external: true, name: '{name}'}}, root: {{external: true}}}}"
    )

    @with_app
    async def run(app: SettingsApp) -> None:
        for secret in ("own", "root"):
            await app.operations.payloads.create_secret(
                PayloadSpec(name=secret, data=secret.encode())
            )
        await app.deploy(text)
        with acting_as(UNLIMITED):
            await app.set(WHICH=value, no_deploy=True)
        with pytest.raises(PermissionDenied, match=r"secret root.*variable WHICH, which ci"):
            await ADMIN_COMMANDS[command](app, text)
        assert (await app.set(WHICH=value)).succeeded
        assert list(app.secrets("web").values()) == [b"root"]

    run()


@with_app
async def test_deployer_s_value_takes_no_domain_of_a_privileged_service(app: SettingsApp):
    await app.deploy(
        "services:\n"
        "  web: {image: web, x-shoal-domain: '${SITE:-shop.test}:80'}\n"
        "  vpn: {image: vpn, x-shoal-domain: 'vpn.test:80', cap_add: [NET_ADMIN]}\n"
    )
    with acting_as(UNLIMITED):
        await app.set(SITE="vpn.test/login", no_deploy=True)
    with pytest.raises(PermissionDenied, match="variable SITE, which ci"):
        await app.change(VariablesChange())


@with_app
async def test_admin_deploys_new_secrets_beside_a_deployer_s_harmless_values(app: SettingsApp):
    with acting_as(UNLIMITED):
        await app.set(TAG="2", PASSWORD="hush")
    text = "services: {web: {image: 'web:${TAG}', secrets: [key]}}\n"
    assert (await app.deploy(text + "secrets: {key: {environment: PASSWORD}}")).succeeded


@pytest.mark.parametrize(
    ("place", "name"),
    [
        ("environment: ['${EXTRA:-NOTHING}']", "CLOUD_KEY"),
        ("build: {context: ., args: ['${EXTRA:-NOTHING}']}", "CLOUD_KEY"),
        ("build: {context: ., args: ['${EXTRA:-NOTHING}']}", "VPN"),
    ],
)
def test_deployer_s_value_selects_no_variable_on_an_admin_s_machine(place, name):
    files = {"compose.yaml": f"services: {{web: {{image: web, {place}}}}}"}

    @with_app
    async def run(app: SettingsApp) -> None:
        await deployed(app)
        for harmless in ("A=1", "UNSET"):
            with acting_as(UNLIMITED):
                await app.set(EXTRA=harmless, no_deploy=True)
            await app.load(files, {"CLOUD_KEY": "hush"})
        with acting_as(UNLIMITED):
            await app.set(EXTRA=name, no_deploy=True)
        with pytest.raises(InvalidArgument, match="a deployer has stored EXTRA"):
            await app.load(files, {"CLOUD_KEY": "hush"})

    run()
