"""The manual's test ignores only what varies between correct runs."""

import pytest

from tests.e2e.manual.pages import comparable


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("k3ai1fdrewtc  web.1  m1  5 seconds ago", "jzdvawjqxyzz  web.1  w2  1 minute ago"),
        (" ✔ Service a  Started  5.9s\n ✔ Service b  Started  1.0s",
         " ✔ Service b  Started  12.3s\n ✔ Service a  Started  0.0s"),
        ("wrote 12 KiB at 2026-03-02 09:14 UTC", "wrote 1.2 MiB at 2027-01-01 00:00 UTC"),
        (" ✔ Volume a_data  Created  on m3  0.0s", " ✔ Volume a_data  Created  on w1  0.0s"),
        ("volume   a_data  create  on w1; from", "volume   a_data  create  on w2; from"),
        ("  notes: db stops without m3, because", "  notes: db stops without m1, because"),
    ],
)  # fmt: skip
def test_ids_times_and_task_placement_are_ignored(shown: str, printed: str) -> None:
    assert comparable(shown) == comparable(printed)


@pytest.mark.parametrize(
    ("shown", "printed"),
    [
        ("web  2/2  running", "web  1/2  running"),
        ("web.1  w1  running", "web.1  w1  failed"),
        ("Deployed shop version 1", "Deployed shop version 2"),
        ("moved data to w1", "moved data to w2"),
        ("200 from 192.0.2.101", "200 from 192.0.2.102"),
        ("first\nsecond", "second\nfirst"),
        ("done", "warning: the disk is full\ndone"),
    ],
)
def test_other_differences_count(shown: str, printed: str) -> None:
    assert comparable(shown) != comparable(printed)
