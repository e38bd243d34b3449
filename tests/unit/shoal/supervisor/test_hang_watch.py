"""Which time without a beat counts as a hang: none that the host has caused."""

import os

import pytest

from shoal.supervisor.hang_watch import Activity, hung_seconds, read_activity


@pytest.mark.parametrize(
    ("now", "counted"),
    [
        pytest.param(Activity("TTT"), 5, id="stopped"),
        pytest.param(Activity("TDT", is_log_blocked=True), 5, id="stopped on a slow disk"),
        pytest.param(Activity("SSS", 0.01), 5, id="deadlock"),
        pytest.param(Activity("RSS", 5), 5, id="endless loop"),
        pytest.param(Activity("SRR", 10), 5, id="threads keep the interpreter"),
        pytest.param(Activity("RSS", 0.25), 0.25, id="CPU quota"),
        pytest.param(Activity("SRS"), 0, id="waits for a starved thread"),
        pytest.param(Activity("TTT", 0.25), 0.25, id="cpulimit"),
        pytest.param(Activity("RSS", 5, major_faults=9), 0, id="swapping"),
        pytest.param(Activity("SSS", is_log_blocked=True), 0, id="slow journal"),
        pytest.param(Activity("DSS"), 5 / 17, id="slow disk"),
        pytest.param(Activity("SDS"), 5 / 17, id="waits for a thread on a slow disk"),
    ],
)
def test_only_time_in_which_the_child_could_run_counts(now: Activity, counted: float) -> None:
    assert hung_seconds(Activity("SSS"), now, 5) == pytest.approx(counted)


def test_activity_is_read_from_the_kernel() -> None:
    before = sum(os.times()[:2])
    activity = read_activity(os.getpid())
    assert activity.states.startswith("R")
    assert before - 0.02 <= activity.cpu_seconds <= sum(os.times()[:2]) + 0.02
