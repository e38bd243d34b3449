"""After `shoal restore`, backups go on, and delete nothing until the take-over."""

import asyncio

from manager.backup.settings.schedule import taking_over
from manager.backup.take_over import take_over_status
from manager.state import pauses
from shoal.model.volumes.retention import Retention
from tests.unit.manager.backup.backed_up_apps import HOUR, app_with, simulated
from tests.unit.manager.backup.test_retention_changes import Site


async def restored(apps) -> None:
    await apps.deploy(app_with("data"))
    retention = Retention(hourly=1, daily=0, weekly=0, monthly=0)
    await apps.schedule(cron="0 */6 * * *", retention=retention)
    await apps.manager.write(*pauses.pause(apps.memory, apps.now()))


@simulated
async def test_expired_backups_stay_until_the_take_over(apps):
    await restored(apps)
    assert ["/backups"] in pauses.notes(apps.memory).values()
    assert "take-over" not in apps.problems()
    saved = apps.storage.repositories["shop_data"].saved
    await asyncio.sleep(25 * HOUR)
    assert len(saved) >= 5
    assert apps.problems()["take-over"].actions[0].command == "shoal cluster take-over"
    assert take_over_status(apps.memory).is_pending

    await apps.manager.write(*taking_over(apps.memory, apps.now()).changes)
    await asyncio.sleep(7 * HOUR)
    assert len(saved) <= 2
    assert "take-over" not in apps.problems()


@simulated
async def test_only_another_destination_is_pruned_at_once(apps):
    await restored(apps)
    for place, is_pending in (("/backups/", True), ("/own", False)):
        await Site(apps).schedule(f"@daily --to {place}")
        assert take_over_status(apps.memory).is_pending == is_pending
