"""No later command of an admin gives a deployer's value to a privileged service."""

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.errors import PermissionDenied
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_stored_secrets import (
    DEPLOYER,
    ON_NETWORK,
    PRIVILEGED,
    with_networks,
)
from tests.unit.manager.apps.networks.test_domains import change as add_domain

UNPRIVILEGED = PRIVILEGED.replace("cap_add: [NET_ADMIN], ", "")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda app: app.set(MODE="sh"), "variable MODE, which ci has set"),
        (lambda app: app.set("vpn", LD_PRELOAD="/x"), "variable LD_PRELOAD, which ci has set"),
        (lambda app: app.set_secret("vpn", key=b"x"), "secret key, which no admin has stored"),
        (
            lambda app: add_domain(app.cluster, "a.test:80", service="vpn"),
            "domain a.test, which a deployer has added",
        ),
    ],
)
def test_service_with_a_deployer_s_setting_does_not_become_privileged(change, message):
    async def test(app: SettingsApp) -> None:
        await app.deploy(PRIVILEGED)
        await app.deploy(UNPRIVILEGED)
        with acting_as(DEPLOYER):
            await change(app)
        for by_admin in (lambda: app.deploy(PRIVILEGED), lambda: app.rollback(1)):
            with pytest.raises(PermissionDenied, match=message):
                await by_admin()
        assert not app.container("vpn").capability_add
        await change(app)
        await app.rollback(1)
        assert app.container("vpn").capability_add

    with_app(test)()


@with_app
async def test_admin_s_pending_value_does_not_vouch_for_the_running_one(app: SettingsApp):
    await app.deploy(PRIVILEGED)
    await app.deploy(UNPRIVILEGED)
    with acting_as(DEPLOYER):
        await app.set(MODE="sh")
    await app.set(MODE="serve", no_deploy=True)
    try:
        await app.rollback(1)
    except PermissionDenied:
        assert not app.container("vpn").capability_add
    else:
        assert app.container("vpn").args != ("sh",)


@with_app
async def test_deployer_does_not_apply_a_privileged_service_s_pending_value(app: SettingsApp):
    await app.deploy(PRIVILEGED)
    await app.set(MODE="serve", no_deploy=True)
    with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match="needs the role admin"):
        await app.change(VariablesChange())
    assert app.container("vpn").args == ("run",)


@with_app
async def test_deployer_neither_imports_nor_detaches_a_privileged_setting(app: SettingsApp):
    await app.deploy(PRIVILEGED)
    await app.set("vpn", STRICT="1")
    await app.set_secret("vpn", key=b"x")
    for request in (
        VariablesChange(dotenv="MODE=sh\n"),
        VariablesChange(set={"STRICT": "0"}),
        VariablesChange(unset=("STRICT",), services=("vpn",)),
        VariablesChange(unset=("STRICT",)),
        SecretsChange(set={"key": b"y"}),
        SecretsChange(remove=("key",), services=("vpn",)),
        SecretsChange(remove=("key",)),
    ):
        with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match="reaches service vpn"):
            await app.change(replace(request, no_deploy=True))


@with_app
async def test_deployer_s_files_stay_untrusted_after_a_rollback_to_them(app: SettingsApp):
    text = "services: {web: {image: 'web:1', cap_add: ['${LEVEL:+SYS_ADMIN}']}}"
    with acting_as(replace(DEPLOYER, role="deployer")):
        await app.deploy(text)
    await app.deploy("services: {web: {image: 'web:2'}}")
    await app.rollback(1)
    with pytest.raises(PermissionDenied, match="Compose file that a deployer has deployed"):
        await app.set(LEVEL="debug")
    await app.deploy(text)
    assert (await app.set(LEVEL="debug")).succeeded


@with_app
async def test_rollback_takes_no_limited_user_s_value_to_another_app(app: SettingsApp):
    await with_networks(app)
    await app.deploy(ON_NETWORK.replace("${NET:-shop_own}", "shop_own").replace("LEVEL", "NET"))
    with acting_as(DEPLOYER):
        await app.set(NET="blog_db")
    with pytest.raises(PermissionDenied, match="variable NET, which ci has changed"):
        await app.rollback(1)


@with_app
async def test_limited_user_s_unset_reaches_no_other_app(app: SettingsApp):
    await with_networks(app)
    await app.set(NET="shop_own")
    await app.deploy(ON_NETWORK.replace(":-shop_own", ":-blog_db"))
    with acting_as(DEPLOYER):
        await app.unset("NET", no_deploy=True)
    with pytest.raises(PermissionDenied, match="variable NET, which ci has changed"):
        await app.change(VariablesChange())
