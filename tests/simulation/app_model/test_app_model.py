"""Apps follow rules 6 to 10, in random histories and in those that once broke one."""

from collections import Counter
from pathlib import Path

import pytest

from tests.simulation.app_model.history import replay
from tests.simulation.app_model.machine import explore

_SECTIONS = Path(__file__).with_name("histories.txt").read_text().strip().split("\n\n")
KEPT = {title.removeprefix("# "): lines for title, *lines in map(str.splitlines, _SECTIONS)}


@pytest.mark.slow
@pytest.mark.seeds(4, full=50, fresh=100)
def test_random_histories_follow_the_rules(seed: int) -> None:
    explore(seed, Counter())


@pytest.mark.parametrize("title", KEPT)
def test_kept_history_follows_the_rules(title: str) -> None:
    replay(KEPT[title])
