"""The comparison of a copy's size with the room on a disk."""

import pytest

from shoal.model.volumes.room import CopySize, DiskRoom, Fit, compare, total_size

DISK = DiskRoom(free=100, reserve=10, usable_files=5)


@pytest.mark.parametrize(
    ("size", "disk", "fit"),
    [
        (CopySize(expected=90, least=90, files=5), DISK, Fit.LIKELY),
        (CopySize(expected=91, least=91), DISK, Fit.IMPOSSIBLE),
        (CopySize(expected=1, files=6), DISK, Fit.IMPOSSIBLE),
        (CopySize(expected=900, least=90), DISK, Fit.DOUBTFUL),
        (CopySize(expected=900, least=900), DiskRoom(free=9, may_compress=True), Fit.DOUBTFUL),
        (CopySize(), DISK, Fit.UNKNOWN),
        (CopySize(), DiskRoom(free=9, reserve=10), Fit.IMPOSSIBLE),
        (CopySize(expected=900, least=900), None, Fit.UNKNOWN),
    ],
)
def test_only_what_is_certain_not_to_fit_is_impossible(size, disk, fit) -> None:
    assert compare("a copy", size, "w1", disk).fit is fit


def test_total_has_no_estimate_if_a_part_has_none() -> None:
    assert total_size([CopySize(expected=3, least=2), CopySize(least=1)]) == CopySize(least=3)
