"""The changed options of a share, through the later changes of an app."""

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import acting_as
from shoal.model.errors import PermissionDenied
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_settings_in_editor import edit, editor_of
from tests.integration.compose.test_stored_secrets import DEPLOYER

MEDIA = """\
services:
  web:
    image: web:1
    environment: {LEVEL: "${LEVEL:-1}"}
    volumes: ["media:/media"]
volumes:
  media: {driver_opts: {type: cifs, device: //nas/media, o: "password=${PASSWORD}"}}
"""


async def corrected(app: SettingsApp) -> None:
    for password in ("hush-1", "hush-2"):
        await app.set(PASSWORD=password, no_deploy=True)
        assert (await app.deploy(MEDIA)).changed


@with_app
async def test_settings_and_edits_keep_the_corrected_mount(app: SettingsApp):
    await corrected(app)
    assert "new tasks mount it with the new driver_opts" in app.notices
    assert "hush" not in app.notices
    mounts, source = app.container("web").mounts, editor_of(app).source()
    assert (source.text, source.notices) == (MEDIA, ())
    await app.set(LEVEL="2")
    edited = ("    volumes: [", "    command: serve\n    volumes: [")
    await edit(app, *edited)
    assert app.container("web").mounts == mounts
    assert not (await app.deploy(MEDIA.replace(*edited))).changed


@with_app
async def test_deployer_cannot_change_a_share(app: SettingsApp):
    await corrected(app)
    refused = pytest.raises(PermissionDenied, match="driver options")
    with acting_as(replace(DEPLOYER, role="deployer")), refused:
        await app.deploy(MEDIA.replace("//nas/media", "//nas/private"))


@with_app
async def test_new_password_in_a_variable_names_the_deploy_that_applies_it(app: SettingsApp):
    await corrected(app)
    await app.set(PASSWORD="hush-3")
    assert "which only `shoal deploy` changes" in app.notices
    await app.deploy(MEDIA)
    [mount] = app.container("web").mounts
    assert mount.volume_options.driver_config.options["o"] == "password=hush-3"
