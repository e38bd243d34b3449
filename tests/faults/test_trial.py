"""A short run of `scripts/faults`, and checks that it finds planted bugs."""

from pathlib import Path

import pytest

from tests.faults.hosts import running_hosts
from tests.faults.symptoms import LASTING_SECONDS
from tests.faults.trial import Trial
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

ROUNDS = (
    ("kill", "late-message"),
    ("partition", "clock-jump"),
    ("power-cut", "pause"),
    ("reboot",),
)


@pytest.mark.slow
def test_guarantees_hold_under_faults(tmp_path: Path) -> None:
    with running_hosts(tmp_path, None) as hosts:
        trial = Trial(hosts, seed=1)
        for faults in ROUNDS:
            trial.attack(faults, 4, print)
        trial.finish()
    done = {
        o.verb for of in trial.objects.operations.values() for o in of if o.outcome == "done"
    }
    assert done == {"create", "read", "update", "remove"}


@pytest.mark.parametrize(
    ("plant", "violation"),
    [
        ("any-stamp", "ended without need"),
        ("all-at-once", "at once"),
        ("two-writers", "one volume"),
    ],
)
@pytest.mark.slow
def test_a_planted_bug_is_found(tmp_path: Path, plant: str, violation: str) -> None:
    with running_hosts(tmp_path, plant) as hosts:
        trial = Trial(hosts, seed=1)
        with pytest.raises(AssertionError, match=violation):  # noqa: PT012 - in any round
            for _ in range(5):
                trial.attack(["late-message"], 4, print)


@pytest.mark.slow
def test_first_manager_that_missed_its_demotion_can_be_promoted(tmp_path: Path) -> None:
    with running_hosts(tmp_path, None) as hosts:

        def change_role(verb: str) -> None:
            eventually(lambda: hosts.run("m2", "node", verb, "m1").returncode, lambda c: c == 0)

        hosts.sandbox("link", "m1", "down")
        change_role("demote")
        eventually(
            lambda: hosts.call("m2", "/nodes/m1"), lambda n: n and "ManagerStatus" not in n
        )
        change_role("promote")
        hosts.sandbox("link", "m1", "up")
        eventually(lambda: hosts.call("m1", "/nodes/m1"), lambda n: n and "ManagerStatus" in n)


@pytest.mark.slow
def test_faults_of_sick_hosts_are_reported_and_end(tmp_path: Path) -> None:
    with running_hosts(tmp_path, None) as hosts:
        trial = Trial(hosts, seed=1)
        for fault in ("starved-cpu", "damaged-file", "damaged-store", "stalled-share"):
            trial.attack([fault], LASTING_SECONDS, print)
        trial.finish()
