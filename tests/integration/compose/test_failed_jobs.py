"""Commands for an app whose migration has failed, while the other services run."""

from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.apps.test_stop_and_start import start, stop

SHOP = """\
services:
  migrate: {image: "${JOB:-%s}", environment: ["DB=${DB:-one}"]}
  web:
    image: %s
    environment: ["DB=${DB:-one}"]
    depends_on: {migrate: {condition: service_completed_successfully}}
"""


async def fail_migration(app: SettingsApp) -> None:
    assert (await app.deploy(SHOP % ("job", "web:1"))).succeeded
    assert not (await app.deploy(SHOP % ("crash", "web:2"))).succeeded


@with_app
async def test_value_reaches_a_service_that_runs_without_the_failed_migration(app: SettingsApp):
    await fail_migration(app)
    for value in ("two", "three"):
        verdict = await app.set(DB=value)
        assert [failure.service for failure in verdict.failures] == ["migrate"]
        assert (app.cluster.images()["web"], app.env("web")) == ("web:1", {"DB": value})


@with_app
async def test_value_that_breaks_the_migration_reaches_no_service_after_it(app: SettingsApp):
    await app.deploy(SHOP % ("job", "web:1"))
    assert not (await app.set(JOB="crash", DB="two")).succeeded
    assert not (await app.set(DB="three", JOB="crash:2")).succeeded
    assert app.env("web") == {"DB": "one"}


@with_app
async def test_start_brings_back_a_service_that_ran_without_the_failed_migration(
    app: SettingsApp,
):
    await fail_migration(app)
    await stop(app.cluster)
    verdict = await start(app.cluster)
    assert [failure.service for failure in verdict.failures] == ["migrate"]
    assert app.cluster.running("web")
