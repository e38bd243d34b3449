"""A rollback skips only releases that have not worked, and names them."""

import asyncio

from tests.unit.manager.apps.app_cluster import project, simulated

CRON = {"mode": "replicated-job", "labels": {"shoal.job.schedule": "* * * * *"}}


@simulated
async def test_failed_run_of_a_cron_job_does_not_fail_its_release(shop) -> None:
    for number, job in enumerate(("once", "crash", "once:3"), 1):
        await shop.deploy(project(web=f"web:{number}", digest={"image": job, "deploy": CRON}))
        await asyncio.sleep(70)
    assert set(shop.versions().values()) == {"deployed"}
    assert (await shop.rollback()).succeeded
    assert shop.images() == {"web": "web:2", "digest": "crash"}
    assert "skips" not in shop.notices


@simulated
async def test_rollback_names_each_release_that_it_skips(shop) -> None:
    for image in ("web:1", "crash:2", "crash:3", "web:4"):
        await shop.deploy(project(web=image))
    assert (await shop.rollback()).succeeded
    assert shop.images() == {"web": "web:1"}
    assert "skips version 2 (failed), version 3 (failed)" in shop.notices
    assert "`shoal rollback shop 3`" in shop.notices
    await shop.rollback(4)
    assert "skips" not in shop.notices
