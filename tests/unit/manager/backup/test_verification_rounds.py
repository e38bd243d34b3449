"""The checks of a repository keep to a limit, and still read all of its data."""

import pytest

from manager.backup.storage.verification_rounds import PARTS, parts_of
from manager.backup.volumes.status import backup_status
from shoal.model.errors import InvalidArgument
from tests.unit.manager.backup.backed_up_apps import app_with, simulated
from tests.unit.manager.backup.test_passphrase_changes import Cluster

GB = 10**9


@pytest.mark.parametrize(
    ("size", "parts"), [(0, 7), (14, 7), (15, 14), (200, 112), (9000, 224)]
)
def test_larger_repository_is_read_in_more_parts(size: int, parts: int) -> None:
    assert parts_of(size * GB, 2 * GB) == parts


def test_round_reads_every_pack_while_the_repository_changes_its_size() -> None:
    turns = [(turn, PARTS[turn % 5]) for turn in range(30, 30 + PARTS[4])]
    read = {byte for turn, parts in turns for byte in range(256) if (byte - turn) % parts == 0}
    assert len(read) == 256


@simulated
async def test_status_has_the_length_of_a_round_for_the_limit_and_the_schedule(apps) -> None:
    def days_and_gigabytes() -> tuple[int, int]:
        found = backup_status(apps.memory, apps.now()).verification
        return found.days, round(found.daily_bytes / GB)

    await apps.deploy(app_with("data"))
    (repository := apps.storage.repositories["shop_data"]).size = 200 * GB
    await apps.schedule()
    assert (repository.most_bytes, days_and_gigabytes()) == (2 * GB, (112, 2))
    await Cluster(apps).change(verify_limit=30 * GB)
    assert days_and_gigabytes() == (7, 30)
    await Cluster(apps).change(cron="@weekly")
    assert days_and_gigabytes() == (49, 30)
    await Cluster(apps).change(cron="@daily", verify_limit=1)
    assert days_and_gigabytes() == (224, 1)
    with pytest.raises(InvalidArgument, match="above 0"):
        await Cluster(apps).change(verify_limit=0)
