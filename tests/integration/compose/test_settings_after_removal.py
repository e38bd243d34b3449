"""A removed app's variables and secrets stay with the data that may need them."""

import asyncio

import pytest

from shoal.model.errors import NotFound
from tests.integration.compose.settings_app import with_app
from tests.unit.manager.apps.volumes.test_volume_removal import Nodes, volume

DB = """\
services:
  db: {image: db, environment: ["PASSWORD=${PASSWORD:?}"], secrets: [key, own], volumes: [%s]}
secrets: {key: {file: key.txt}, own: {file: own.txt}}
volumes: {data: {}}
"""
FILES = {"own.txt": "of the project", "key.txt": "for development"}


async def deployed_and_removed(app, mount):
    await app.set(PASSWORD="hush")
    await app.set_secret(key=b"stored")
    assert (await app.deploy(DB % mount, FILES)).succeeded
    planned = await app.cluster.remover.plan()
    assert await app.cluster.remover.remove() == planned
    await asyncio.sleep(60)
    return planned


@pytest.mark.parametrize("mount", ["data:/data", "/srv/db:/data"])
def test_redeployed_database_gets_its_passwords_again(mount):
    @with_app
    async def run(app):
        removal = await deployed_and_removed(app, mount)
        assert removal.objects == ("network shop_default", "secret shop_own")
        assert removal.kept_settings == ("secret shop_key", "1 stored variable")
        with pytest.raises(NotFound, match=r"app shop not found.*shoal rm shop --volumes"):
            await app.cluster.remover.remove()
        assert (await app.deploy(DB % mount, FILES)).succeeded
        assert (app.env("db"), app.secrets("db")["key"]) == ({"PASSWORD": "hush"}, b"stored")

    run()


@with_app
async def test_settings_are_deleted_with_the_volumes(app):
    await deployed_and_removed(app, "data:/data")
    removal = await Nodes(app.cluster, volume("shop_data")).remover.remove()
    assert removal.objects == ("secret shop_key", "1 stored variable")
    assert not await app.listed()
    assert not (await deployed_and_removed(app, "")).kept_settings
    assert not await app.listed()
    assert not list(app.cluster.memory.secrets())
