"""A restore into another app copies a running app's queue only with consent."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.rollout.service_stops import stopping
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.errors import Conflict
from tests.unit.manager.backup.backed_up_apps import app_with, simulated

COPY = RestoreRequest(from_app="shop")


async def backed_up_with_queue(apps, **queue) -> None:
    project = app_with("db", "jobs")
    project["services"]["jobs"] |= queue
    await apps.deploy(project)
    apps.write(shop_db="rows", shop_jobs="mails")
    await apps.schedule()
    await apps.back_up()
    await apps.deploy(project, "staging")


@pytest.mark.parametrize(
    "queue",
    [{"image": "redis:8"}, {"image": "rabbitmq:4-management"}, {"command": ["valkey-server"]}],
)
def test_queue_of_a_running_app_needs_consent(queue) -> None:
    @simulated
    async def run(apps) -> None:
        await backed_up_with_queue(apps, **queue)
        plan = await apps.call(apps.handlers.plan, COPY, "staging")
        assert "`--volume shop_db`" in plan.effects[-1]
        with pytest.raises(Conflict, match="confirmed=queue-copied"):
            await apps.call(apps.handlers.restore, COPY, "staging")
        assert not (await apps.restore("staging", from_app="shop", volumes=("db",))).error
        assert (apps.content("staging_db"), apps.content("staging_jobs")) == ("rows", "new")
        await apps.call(apps.handlers.restore, COPY, "staging", confirmed=["queue-copied"])
        await apps.restored("staging")
        assert apps.content("staging_jobs") == "mails"

    run()


@simulated
async def test_own_restore_and_a_stopped_source_need_no_consent(apps) -> None:
    await backed_up_with_queue(apps, image="redis:8")
    assert not (await apps.restore()).error
    for service in apps.memory.services_of_app("shop"):
        await apps.manager.write(*stopping(apps.memory, service, apps.now()))
    await asyncio.sleep(5)
    assert not (await apps.restore("staging", from_app="shop")).error


@simulated
async def test_consent_to_a_plan_covers_only_what_that_plan_has_shown(apps) -> None:
    await backed_up_with_queue(apps, image="redis:8")
    narrow = replace(COPY, volumes=("db",))
    earlier = await apps.call(apps.handlers.plan, narrow, "staging")
    plan = await apps.call(apps.handlers.plan, COPY, "staging")
    ids = [risk.id for risk in plan.risks]
    with pytest.raises(Conflict, match=r"staging_jobs on .* is replaced"):
        await apps.call(apps.handlers.restore, COPY, "staging", [*ids, *earlier.confirmations])
    await apps.call(apps.handlers.restore, COPY, "staging", [*ids, *plan.confirmations])
    await apps.restored("staging")
    assert apps.content("staging_jobs") == "mails"
