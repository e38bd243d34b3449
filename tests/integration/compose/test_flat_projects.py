"""Stored variables and the stored projects that a client before 0.3 has sent."""

import pytest

from shoal.model.api.apps.settings import SettingsList
from shoal.model.errors import FailedPrecondition
from tests.integration.compose.settings_app import SettingsApp, _loaded, with_app

SHOP = """\
services:
  db: {image: db, environment: [PASSWORD]}
  web: {image: web, environment: {URL: "${URL}"}}
  job: {image: job, env_file: job.env}
"""
FILES = {".env": "PASSWORD=old-word\nURL=db://app:${PASSWORD}@db", "job.env": "X=${PASSWORD}"}


async def deploy_with_old_client(app: SettingsApp, text: str = SHOP) -> None:
    project = _loaded({"compose.yaml": text, **FILES}, {}, SettingsList())
    await app.cluster.deploy(project.document, written=project.written)


@with_app
async def test_entries_built_from_a_variable_are_pending_until_a_deploy(app: SettingsApp):
    await deploy_with_old_client(app)
    for value in ("new-word", "newer-word"):
        await app.set(PASSWORD=value)
        assert "service web still has the old value of PASSWORD in URL" in app.notices
        assert (await app.listed())["PASSWORD"].pending == ("job", "web")
    await app.deploy(SHOP, FILES)
    assert app.env("job") == {"X": "newer-word"}
    assert not (await app.listed())["PASSWORD"].pending


@with_app
async def test_variable_whose_old_value_is_unknown_gets_a_notice(app: SettingsApp):
    await deploy_with_old_client(app, SHOP.replace("[PASSWORD]", "[]"))
    await app.set(PASSWORD="new-word")
    assert "builds other entries from PASSWORD" in app.notices


@with_app
async def test_client_that_would_undo_a_stored_value_is_told_to_upgrade(app: SettingsApp):
    await app.set(PASSWORD="new-word")
    await app.deploy(SHOP, FILES)
    with pytest.raises(FailedPrecondition, match="upgrade the `shoal` command"):
        await deploy_with_old_client(app)
    assert app.env("web") == {"URL": "db://app:new-word@db"}
