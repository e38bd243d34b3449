"""A value that runs in place of the stored one has the rights of its own author."""

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.settings import SecretsChange
from shoal.model.errors import PermissionDenied
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import forget_ledger
from tests.integration.compose.test_kept_values import fail_web_with
from tests.integration.compose.test_stored_secrets import (
    DEPLOYER,
    ON_NETWORK,
    with_networks,
)

OF_ALL_APPS = replace(DEPLOYER, role="deployer")
PLAIN = "services: {web: {image: 'web:1', environment: [KEY]}}"
PRIVILEGED = PLAIN.replace("image", "cap_add: [NET_ADMIN], image")


@with_app
async def test_admin_s_value_is_trusted_beside_a_deployer_s_pending_one(app):
    await app.set(KEY="good")
    await app.deploy(PRIVILEGED)
    await app.deploy(PLAIN)
    with acting_as(DEPLOYER):
        await app.set(KEY="other", no_deploy=True)

    await app.rollback(1)
    assert app.env("web") == {"KEY": "good"}


@with_app
async def test_value_of_an_unknown_author_gains_no_privileges(app):
    await app.deploy(PRIVILEGED)
    await app.deploy(PLAIN)
    with acting_as(DEPLOYER):
        await app.set(KEY="other")
    await app.set(KEY="good", no_deploy=True)
    await forget_ledger(app)

    with pytest.raises(PermissionDenied, match="earlier value of the variable KEY"):
        await app.rollback(1)


@with_app
async def test_value_of_an_unknown_author_keeps_its_privileges(app):
    await app.deploy(PRIVILEGED)
    await app.deploy(PRIVILEGED.replace("web:1", "web:2"))
    await app.set(KEY="good")
    await app.set(KEY="other", no_deploy=True)
    await forget_ledger(app)

    await app.rollback(1)
    assert app.env("web") == {"KEY": "good"}


@with_app
async def test_value_of_an_unknown_author_reaches_no_other_app(app):
    await with_networks(app)
    await app.deploy(ON_NETWORK.replace("${NET:-shop_own}", "shop_own").replace("LEVEL", "NET"))
    with acting_as(DEPLOYER):
        await app.set(NET="blog_db")
    await app.set(NET="shop_own", no_deploy=True)
    await forget_ledger(app)

    with pytest.raises(PermissionDenied, match="earlier value of the variable NET"):
        await app.rollback(1)


@with_app
async def test_admin_s_failed_secret_does_not_vouch_for_a_deployer_s_file(app):
    def with_secret(text):
        return text.replace("image", "secrets: [key], image") + "\nsecrets: {key: {file: key}}"

    await app.deploy(PLAIN)
    with acting_as(DEPLOYER):
        await app.deploy(with_secret(PLAIN), {"key": "other"})
    fail_web_with(app, "bad")
    await app.set_secret(key=b"bad")

    with pytest.raises(PermissionDenied, match="earlier value of the secret key"):
        await app.deploy(with_secret(PRIVILEGED))


@with_app
async def test_admin_s_deploy_does_not_vouch_for_the_value_that_it_keeps(app):
    with acting_as(OF_ALL_APPS):
        await app.deploy(PLAIN, shell={"KEY": "other"})
    fail_web_with(app, "bad")
    await app.set(KEY="bad")
    await app.deploy(PLAIN.replace("web:1", "web:2"))

    with pytest.raises(PermissionDenied, match="earlier value of the variable KEY"):
        await app.deploy(PRIVILEGED)


@with_app
async def test_deployer_s_failed_secret_does_not_reach_a_privileged_service(app):
    await app.deploy(PLAIN)
    fail_web_with(app, "bad")
    with acting_as(DEPLOYER):
        assert not (await app.set_secret("web", key=b"bad")).succeeded

    with pytest.raises(PermissionDenied, match="secret key, which no admin has stored"):
        await app.deploy(PRIVILEGED.replace("cap_add", "secrets: [key], cap_add"))


WEB = "  web: {image: 'web:1', secrets: [%s]}\n"
OF_DEPLOYER = {
    "a file": ("{key: {file: key.txt}}", "key"),
    "another name": ("{other: {file: key.txt}}", "{source: other, target: key}"),
    "a variable": ("{key: {environment: KEY}}", "key"),
}


@pytest.mark.parametrize("way", OF_DEPLOYER)
@pytest.mark.parametrize("service", ["itself", "new", "privileged"])
def test_deployer_s_secret_that_replaces_a_failed_one_gains_no_privileges(way, service):
    secrets, reference = OF_DEPLOYER[way]
    head = f"secrets: {secrets}\nservices:\n"
    vpn = "  vpn: {image: 'vpn:1', cap_add: [NET_ADMIN]%s}\n"

    async def test(app):
        await app.deploy("services:\n" + WEB % "" + vpn % "" * (service == "privileged"))
        with acting_as(DEPLOYER):
            await app.deploy(head + WEB % reference, {"key.txt": "own", ".env": "KEY=own"})
        fail_web_with(app, "bad")
        stored = app.set(KEY="bad") if "variable" in way else app.set_secret("web", key=b"bad")
        assert not (await stored).succeeded

        services = WEB % reference + vpn % ", secrets: [key]"
        if service == "itself":
            services = (WEB % "key").replace("image", "cap_add: [NET_ADMIN], image")
        with pytest.raises(PermissionDenied, match="which a deployer may have chosen"):
            await app.deploy(head + services, {"key.txt": "admin", ".env": "KEY=admin"})

    with_app(test)()


@with_app
async def test_rollback_returns_a_privileged_service_the_secret_that_it_had(app):
    text = "secrets: {key: {file: key.txt}}\nservices:\n" + WEB % "key"
    text += "  vpn: {image: 'vpn:1', cap_add: [NET_ADMIN], secrets: [%s]}\n"
    await app.deploy(text % "key", {"key.txt": "own"})
    await app.deploy(text % "", {"key.txt": "own"})
    await app.change(SecretsChange(set={"key": b"pending"}, no_deploy=True))

    assert (await app.rollback(1)).succeeded
    assert app.secrets("vpn") == {"key": b"own"}


@with_app
async def test_rollback_gives_no_new_privileges_to_a_deployer_s_secret(app):
    text = "secrets: {key: {file: key.txt}}\nservices:\n" + WEB % "key"
    vpn = "  vpn: {image: 'vpn:1', cap_add: ['${CAP:-CHOWN}'], secrets: [%s]}\n"
    await app.deploy("services:\n" + WEB % "")
    with acting_as(DEPLOYER):
        await app.deploy(text, {"key.txt": "own"})
    fail_web_with(app, "bad")
    assert not (await app.set_secret("web", key=b"bad")).succeeded
    await app.deploy(text + vpn % "key", {"key.txt": "admin"})
    await app.deploy(text + vpn % "", {"key.txt": "admin"})
    await app.set(CAP="NET_ADMIN")

    with pytest.raises(PermissionDenied, match="which a deployer may have chosen"):
        await app.rollback(4)
