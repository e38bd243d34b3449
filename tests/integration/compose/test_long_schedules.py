"""A schedule that was stored before schedules had a limit can come back, but is never new."""

from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from manager.apps.commands.single_changes import SingleChanges
from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.services import cron_jobs
from shoal.model.errors import InvalidArgument
from shoal.model.shoal_labels import JOB_SCHEDULE, UPDATE_SCHEDULE
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.unit.manager.backup.defined_apps import defined_apps, with_place

LONG = f"0 {'0-23,' * 1000}1 * * *"


def compose(schedule: str = LONG, mode: str = "replicated") -> str:
    job = f"mode: replicated-job, labels: {{{JOB_SCHEDULE}: '{schedule}'}}"
    updated = f"mode: {mode}, labels: {{{UPDATE_SCHEDULE}: '{schedule}'}}"
    return (
        f"services:\n  job: {{image: once, deploy: {{{job}}}}}\n"
        f"  web: {{image: v1, deploy: {{{updated}}}}}\n"
    )


@contextmanager
def without_limit():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cron_jobs, "_LONGEST_SCHEDULE", len(LONG))
        yield


async def deploy_long(app: SettingsApp) -> None:
    with without_limit():
        assert (await app.deploy(compose())).succeeded


def schedules(app: SettingsApp) -> set[str]:
    job, web = (app.cluster.service(key).spec.labels for key in ("job", "web"))
    return {job[JOB_SCHEDULE], web[UPDATE_SCHEDULE]}


@pytest.mark.parametrize(
    "later", [compose("@daily"), "services: {other: {image: v1}}"], ids=["changed", "removed"]
)
def test_rollback_brings_a_long_schedule_back(later: str):
    async def test(app: SettingsApp) -> None:
        await deploy_long(app)
        assert (await app.deploy(later, remove_orphans=True)).succeeded
        with pytest.raises(InvalidArgument, match=r"(?s)job: .*4096.*web: .*4096"):
            await app.deploy(compose(f"1{LONG}"))
        assert (await app.rollback(1)).succeeded
        assert schedules(app) == {LONG}

    with_app(test)()


@with_app
async def test_service_that_is_created_again_keeps_its_long_schedule(app: SettingsApp):
    await deploy_long(app)
    assert (await app.deploy(compose(mode="global"))).succeeded
    assert schedules(app) == {LONG}


@with_app
async def test_single_service_keeps_its_long_schedule_but_gets_no_new_one(app: SettingsApp):
    await deploy_long(app)
    job, services = app.cluster.service("job"), app.operations.services
    kept = replace(job.spec, labels={**job.spec.labels, "team": "a"})
    new = replace(job.spec, labels={**job.spec.labels, JOB_SCHEDULE: f"1{LONG}"})
    with pytest.raises(InvalidArgument, match="4096"):
        await services.create(replace(kept, name="other"))
    with pytest.raises(InvalidArgument, match="4096"):
        await services.update(job.id, ServiceUpdate(spec=new, version=job.version))
    with pytest.raises(InvalidArgument, match="4096"):
        SingleChanges(app.operations, app.clock).replace_spec(new, job.spec_version, job)
    await services.update(job.id, ServiceUpdate(spec=kept, version=job.version))


@with_place
async def test_app_with_a_long_schedule_is_restored(place):
    async with defined_apps(place) as old:
        await deploy_long(old.shop)
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        assert schedules(new.shop) == {LONG}
