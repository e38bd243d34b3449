"""When a store counts as full, and when it is worth defragmenting."""

import pytest

from shoal.model.problems.store_usage import MIB, StoreUsage, store_warning, within_disk

GIB = 1 << 30


def usage(quota: int, file: int, data: int) -> StoreUsage:
    return StoreUsage(quota=quota, file=file, data=data)


def test_new_objects_leave_room_for_the_cluster() -> None:
    there = usage(32 * MIB, 28 * MIB, 28 * MIB)
    assert there.has_room(0)
    assert not there.has_room(MIB)
    assert not usage(32 * MIB, 31 * MIB, 8 * MIB).has_room(1024)  # etcd checks the file size
    assert usage(0, 31 * MIB, 31 * MIB).has_room(MIB)  # unknown quota


def test_store_warning_starts_at_80_percent() -> None:
    assert not store_warning(usage(100 * MIB, 0, 79 * MIB), "m1")
    said = store_warning(usage(100 * MIB, 0, 81 * MIB), "m1")
    assert "81% full (81.0 of 100.0 MiB) on m1" in said


@pytest.mark.parametrize(
    ("found", "due"),
    [
        (usage(4 * GIB, 200 * MIB, 20 * MIB), True),  # quickly copied
        (usage(4 * GIB, 60 * MIB, 20 * MIB), False),  # not worth it
        (usage(32 * MIB, 28 * MIB, 20 * MIB), True),  # little, and near the quota
        (usage(32 * MIB, 28 * MIB, 27 * MIB), False),
        (usage(4 * GIB, 3 * GIB, GIB), False),  # would block for long, and free pages are used
        (usage(4 * GIB, 3900 * MIB, 3 * GIB), True),
    ],
)
def test_defragmentation_depends_on_size_and_quota(found: StoreUsage, due: bool) -> None:
    assert found.defragmentation_due is due


def test_a_small_disk_counts_as_a_small_quota() -> None:
    there = usage(4 * GIB, 100 * MIB, 90 * MIB)
    assert within_disk(there, free=8 * GIB) == there
    assert within_disk(there, free=100 * MIB).quota < 200 * MIB
    assert not within_disk(there, free=0).has_room(MIB)
