"""A disk is full if it runs out of either bytes or inodes."""

import os

import pytest

from shoal.common.linux.disk_space import full_disk_warning


@pytest.mark.parametrize(
    ("blocks_free", "files", "files_free", "said"),
    [
        (500_000, 60_000, 50_000, ""),
        (500_000, 0, 0, ""),  # like btrfs, which reports no inodes
        (2_000, 60_000, 50_000, "8 MB free"),
        (500_000, 60_000, 3, "3 of 60000 inodes free"),
    ],
)
def test_low_space_or_inodes_cause_a_warning(
    monkeypatch: pytest.MonkeyPatch, blocks_free: int, files: int, files_free: int, said: str
) -> None:
    numbers = (4096, 4096, 10**6, blocks_free, blocks_free, files, files_free, files_free)
    result = os.statvfs_result((*numbers, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: result)
    warning = full_disk_warning("/state")
    assert (said in warning) if said else not warning
