"""A short run of `scripts/faults --workload volumes`, and checks with planted bugs."""

from pathlib import Path

import pytest

from tests.faults.volume_hosts import volume_hosts
from tests.faults.volume_trial import VolumeTrial

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]


def test_no_commit_is_lost_in_a_partition_and_a_power_cut(tmp_path: Path) -> None:
    with volume_hosts(tmp_path, None) as hosts:
        trial = VolumeTrial(hosts, 1, print)
        for fault, database in (("unplug", "postgres"), ("power-cut-both", "sqlite")):
            trial.attack(fault, database, "primary", None)
            trial.settle()
        assert trial.finish()["failovers"] > 0


@pytest.mark.parametrize(
    ("plant", "fault", "violation"),
    [
        ("no-drop", "unplug", "acknowledged a commit|commits of run .* are missing"),
        ("no-flush", "power-cut-both", "are missing|commits nothing"),
    ],
)
@pytest.mark.slow
def test_a_planted_bug_is_found(tmp_path: Path, plant, fault, violation) -> None:
    with volume_hosts(tmp_path, plant) as hosts:
        trial = VolumeTrial(hosts, 1, print)
        with pytest.raises(AssertionError, match=violation) as found:  # noqa: PT012 - any round
            for _ in range(4):
                trial.attack(fault, "postgres", "primary", None)
                trial.settle()
        print(found.value)  # noqa: T201
