"""An administrator who sets up alerts and requests backups, so that controllers have work."""

import asyncio
import random
from collections.abc import Mapping
from contextlib import suppress

from manager.backup.settings.schedule import run_now, set_schedule
from manager.monitoring.alerts.configuration import Configuration
from shoal.model.api.alerts import ChannelSpec, SettingsSpec
from shoal.model.cluster_backups import (
    BackupSchedule,
    Credentials,
    Destination,
    ScheduleRequest,
    ScheduleSpec,
)
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from tests.simulation.managers import Manager

_SCHEDULE = ScheduleRequest(
    spec=ScheduleSpec(cron="@yearly", destination=Destination(location="/backups"), keep=3),
    credentials=Credentials(passphrase="secret"),
)


async def administer(rng: random.Random, managers: Mapping[NodeID, Manager]) -> None:
    """Run until cancelled."""
    has_alerts = False
    while True:
        await asyncio.sleep(rng.uniform(1.0, 8.0))
        if managers:
            manager = rng.choice(list(managers.values()))
            with suppress(Unavailable):
                await request_backup(manager)
                if not has_alerts:
                    await add_alert_channel(manager)
                    has_alerts = True


async def request_backup(manager: Manager) -> None:
    """Make a backup due now; the first call sets the schedule."""
    memory, now = manager.memory, manager.clock.now()
    await manager.operations.writer.write(
        lambda: (
            run_now(memory, now)
            if memory.all_keyed(BackupSchedule)
            else set_schedule(memory, _SCHEDULE, manager.sealer, now),
            None,
        )
    )


async def add_alert_channel(manager: Manager) -> None:
    configuration = Configuration(manager.operations, manager.clock)
    await configuration.change_settings(SettingsSpec(delay="2s"))
    await configuration.set_channel(ChannelSpec(kind="webhook", url="http://alerts.test/"))
