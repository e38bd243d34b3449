"""A stored variable whose entry a client of the Engine API has replaced."""

import asyncio

from manager.apps.services.spec_entries import with_entries
from manager.cluster_objects.services import ServiceUpdate
from tests.integration.compose.settings_app import SettingsApp, with_app

SHOP = """\
services:
  web:
    image: web
    environment: {URL: "db://${PASSWORD:-none}", LEVEL: "${LEVEL:-info}"}
"""


async def replace_entries(app: SettingsApp) -> None:
    await app.deploy(SHOP)
    await app.set(PASSWORD="stored", LEVEL="warn")
    web = app.cluster.service("web")
    spec = with_entries(web.spec, {"URL": "URL=db://none", "LEVEL": "LEVEL=debug"})
    await app.operations.services.update(web.id, ServiceUpdate(spec=spec, version=web.version))
    await asyncio.sleep(30)


@with_app
async def test_setting_the_same_value_again_restores_its_entries(app: SettingsApp):
    await replace_entries(app)
    assert (await app.set(PASSWORD="stored")).changed
    assert app.env("web") == {"URL": "db://stored", "LEVEL": "debug"}
    assert not (await app.set(PASSWORD="stored")).changed


@with_app
async def test_other_changes_of_settings_keep_the_replaced_entries(app: SettingsApp):
    await replace_entries(app)
    await app.set(OTHER="1")
    await app.set()
    assert app.env("web") == {"URL": "db://none", "LEVEL": "debug"}
