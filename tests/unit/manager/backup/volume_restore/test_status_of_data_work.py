"""Status tells a stop for work on data from a stop by the user."""

import asyncio

from manager.api.live.rows import service_row
from manager.apps.api_views.app import app_status
from manager.monitoring.problems.service_state import standing_of
from shoal.cli.apps.canaries import short_state, state_text
from tests.unit.manager.api.manager_api import ME
from tests.unit.manager.apps.test_stop_and_start import stop
from tests.unit.manager.backup.migrating_app import with_shop
from tests.unit.manager.backup.volume_restore.test_data_upgrades import with_database
from tests.unit.manager.backup.volume_restore.test_rollback_with_data import break_swap


def shown(view) -> set[str]:
    services = app_status(view, "shop", ME).services
    return {text(service) for service in services for text in (short_state, state_text)}


@with_database
async def test_upgrade_and_rollback_are_shown_while_state_stays_stopped(shop):
    view = shop.apps.memory
    for command, text in ((shop.upgrade, "upgrading data"), (shop.roll_back, "restoring data")):
        running = shop.cluster.start(command())
        await asyncio.sleep(3.5)
        assert shown(view) == {text}
        row = service_row(view, standing_of(view, shop.cluster.service("db")), ME)
        assert (row.state, row.activity) == ("stopped", text)
        assert "starts again" in row.message
        await running
        assert shown(view) == {"running"}
    await stop(shop.cluster)
    assert shown(view) == {"stopped"}


@with_shop
async def test_app_is_shown_as_stopped_after_failed_swap(shop):
    await shop.update()
    await break_swap(shop)
    assert shown(shop.memory) == {"stopped"}
