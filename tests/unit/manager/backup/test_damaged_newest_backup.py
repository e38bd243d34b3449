"""A restore takes a backup that may be damaged only with consent."""

import argparse
import asyncio
import re

import pytest

from shoal.cli.backup.restore_progress import is_confirmed
from shoal.model.api.volume_backups import RestoreRequest, RestoreTestRequest
from shoal.model.errors import FailedPrecondition
from tests.unit.manager.backup.backed_up_apps import HOUR, app_with, simulated
from tests.unit.manager.backup.test_restore_tests import FAILED


@pytest.mark.parametrize("sign", ["failed dump", "failed test"])
def test_damaged_backup_is_restored_only_by_its_id(sign):
    @simulated
    async def run(apps):
        await apps.deploy(app_with("db"))
        apps.write(shop_db="good")
        await apps.schedule(cron="@yearly")
        await asyncio.sleep(HOUR)
        apps.write(shop_db="damaged")
        apps.disks.dump_error = "denied" if sign == "failed dump" else ""
        await apps.back_up()
        if sign == "failed test":
            apps.disks.tested = FAILED
            await apps.call(apps.handlers.test_restore, RestoreTestRequest())
            await asyncio.sleep(600)
        apps.write(shop_db="present")

        with pytest.raises(FailedPrecondition, match="may be damaged") as refusal:
            await apps.restore(skip_backup=True)
        assert apps.content("shop_db") == "present"
        plan = await apps.call(apps.handlers.plan, RestoreRequest())
        assert plan.refusal == str(refusal.value)

        good, damaged = re.findall(r"use --backup ([\d-]+)", plan.refusal)
        for backup, content in ((damaged, "damaged"), (good, "good")):
            await apps.restore(backup=backup, skip_backup=True)
            assert apps.content("shop_db") == content

    run()


async def test_yes_does_not_accept_a_damaged_backup():
    def arguments(*, dry_run: bool) -> argparse.Namespace:
        return argparse.Namespace(yes=True, dry_run=dry_run)

    with pytest.raises(FailedPrecondition, match="damaged"):
        await is_confirmed(arguments(dry_run=False), "shop", None, (), "damaged")
    assert not await is_confirmed(arguments(dry_run=True), "shop", None, (), "damaged")
