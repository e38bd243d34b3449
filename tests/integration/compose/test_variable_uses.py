"""A stored variable is judged by what it fills: a secret, a driver option or a label."""

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.settings import VariablesChange
from shoal.model.errors import InvalidArgument, PermissionDenied
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_stored_secrets import DEPLOYER

SHOP = """\
services:
  web: {image: "web:1", secrets: [key, inline], command: "serve ${USER}"}
  vpn: {image: "vpn:1", secrets: [vpn], cap_add: [NET_ADMIN]}
  files: {image: "files:1", volumes: ["nas:/data"]}
secrets: {key: {environment: KEY}, inline: {content: "${INLINE}"}, vpn: {environment: VPN}}
volumes:
  nas: {driver_opts: {type: cifs, device: //nas/share, o: "user=${USER},password=${NAS:?}"}}
"""
UNLIMITED = replace(DEPLOYER, role="deployer")


async def deployed(app: SettingsApp) -> None:
    await app.set(KEY="key", INLINE="inline", USER="shop", VPN="hush-vpn", NAS="hush-nas")
    await app.deploy(SHOP)


@with_app
async def test_deployer_deploys_without_seeing_privileged_values(app: SettingsApp):
    await deployed(app)
    specs = [app.cluster.service(name).spec for name in ("vpn", "files")]
    for number, caller in enumerate((DEPLOYER, UNLIMITED), 2):
        with acting_as(caller):
            listed = await app.listed()
            assert "hush" not in repr(listed)
            assert (listed["KEY"].value, listed["USER"].value) == ("key", "shop")
            assert (await app.deploy(SHOP.replace("serve", f"serve{number}"))).succeeded
    with acting_as(DEPLOYER):
        assert (await app.rollback(1)).succeeded
    assert [app.cluster.service(name).spec for name in ("vpn", "files")] == specs
    assert app.secrets("vpn") == {"vpn": b"hush-vpn"}
    assert (await app.listed())["NAS"].value == "hush-nas"
    assert not any(setting.pending for setting in (await app.listed()).values())


@with_app
async def test_deployer_moves_no_withheld_value_to_another_place(app: SettingsApp):
    await deployed(app)
    with acting_as(DEPLOYER):
        usual = await app.load({"compose.yaml": SHOP})
        for old, new in (("serve", "${NAS}"), ("environment: KEY", "environment: VPN")):
            moved = await app.load({"compose.yaml": SHOP.replace(old, new)})
            for project in (moved, replace(moved, document=usual.document)):
                with pytest.raises(PermissionDenied, match="only admins may read"):
                    await app.deploy(project)
        with pytest.raises(InvalidArgument, match="without a value"):
            await app.change(VariablesChange(dotenv="COPY=${VPN}"))


@with_app
async def test_variable_of_a_secret_needs_the_right_to_change_secrets(app: SettingsApp):
    await deployed(app)
    with acting_as(UNLIMITED):
        for change in ({"set": {"KEY": "x"}}, {"set": {"INLINE": "x"}}, {"unset": ("KEY",)}):
            for no_deploy in (True, False):
                with pytest.raises(PermissionDenied, match="fills the secret"):
                    await app.change(VariablesChange(**change, no_deploy=no_deploy))
        assert (await app.set(KEY="key")).succeeded
    with acting_as(DEPLOYER):
        await app.set(KEY="new")
    assert app.secrets("web")["key"] == b"new"


@with_app
async def test_variable_that_reaches_a_label_gets_a_notice(app: SettingsApp):
    text = (
        "services: {web: {image: a, labels: [a=$A], deploy: {labels: {b: $B}, replicas: $C}}}"
    )
    await app.set(A="1", B="1", C="1")
    await app.deploy(text)
    assert [f"{name} is in a label" in app.notices for name in "ABC"] == [True, True, False]
    await app.deploy(text)
    assert "label" not in app.notices
    await app.set(B="2")
    assert "B is in a label of service web, which viewers can read" in app.notices
