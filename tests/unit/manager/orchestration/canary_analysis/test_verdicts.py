"""The judge's rulings on given counters. Its error rates are in `tests/simulation/judge`."""

import pytest
from msgspec.structs import replace

from manager.orchestration.canary_analysis.failure_metrics import slowness
from manager.orchestration.canary_analysis.readings import ProbeRound, Reading, probe_round
from manager.orchestration.canary_analysis.significance import CONVINCING, evidence
from manager.orchestration.canary_analysis.verdicts import Notes, Outcome, judge, longest
from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.canary.request_counts import RequestCounts
from shoal.model.ingress.probes import ProbeStatuses
from shoal.model.traffic import BUCKETS, Side, Sides, Totals, bucket_of

CANARY = Canary(
    id="canary/web",
    app="shop",
    rollout="rollout",
    app_version=2,
    spec_version=1,
    candidate="candidate",
    phase=CanaryPhase.SERVING,
    share=10,
)
ANSWERED = (ProbeRound(sent=10),)


def reads(requests, failed=0):
    return Side(reads=Totals(requests=requests, failed=failed))


def timed(requests, seconds):
    durations = (0,) * bucket_of(seconds) + (requests,)
    return Side(reads=Totals(requests=requests, durations=durations))


def rulings(each_second, canary=CANARY, probes=ANSWERED, silent=()):
    """Return all rulings on a canary whose counters grow evenly, for 200 s at most."""
    found, notes, sides = [], Notes(), Sides()
    for second in range(200):
        reading = Reading(at=second, sides=sides, probes=probes, silent_nodes=silent)
        found.append(judge(canary, notes, reading))
        if found[-1].outcome is not Outcome.GO_ON:
            break
        notes, sides = found[-1].notes, sides + each_second
    return found


def test_four_failures_at_a_tenth_of_the_requests_are_convincing():
    assert evidence(3, 0, 0.1) < CONVINCING < evidence(4, 0, 0.1)
    assert evidence(10**7, 0, 0.01) > CONVINCING
    assert evidence(10**6, 9 * 10**6, 0.1) < 1


def test_rollback_has_the_numbers_of_both_versions():
    last = rulings(Sides(old=reads(45), new=reads(5, 2), again=reads(2)))[-1]
    assert last.outcome is Outcome.ROLL_BACK
    assert last.result.message == (
        "4 of 10 GET requests failed on the new version, 0 of 90 on the old"
    )
    assert last.result.new == RequestCounts(requests=35, failed=14)


@pytest.mark.parametrize("seconds", [1, 5, 6])
def test_short_canary_waits_for_the_end_of_a_warm_up_with_failures(seconds):
    brief = replace(CANARY, settings=replace(CANARY.settings, seconds=seconds))
    failing = Sides(old=reads(45), new=reads(5, 2), again=reads(2))
    assert rulings(failing, brief)[-1].outcome is Outcome.ROLL_BACK
    assert len(rulings(Sides(old=reads(180), new=reads(20)), brief)) == seconds + 1


def test_candidate_that_traefik_marks_as_down_is_rolled_back():
    assert rulings(Sides(old=reads(45), again=reads(5)))[-1].outcome is Outcome.ROLL_BACK


def test_reads_that_fail_on_both_versions_pass_and_are_named():
    last = rulings(Sides(old=reads(45), new=reads(5, 1), again=reads(1, 1)))[-1]
    assert last.outcome is Outcome.PASSED
    assert last.result.message == (
        "no harm seen in 150 requests (new: 30 of 150 failed, old: 0 of 1350)"
    )


@pytest.mark.parametrize(("failed", "share"), [(0, 50), (1, 10)])
def test_share_of_a_version_that_fails_is_not_raised(failed, share):
    found = rulings(Sides(old=reads(9), new=reads(1, failed), again=reads(failed)))
    assert max(ruling.share for ruling in found) == share


def test_silent_nodes_are_named():
    last = rulings(Sides(old=reads(45), new=reads(5)), silent=("n2", "n3"))[-1]
    assert last.result.message == "no harm seen in 150 requests (no counters from n2, n3)"


def test_canary_without_counters_is_not_judged():
    last = rulings(Sides(), silent=("n1",))[-1]
    assert last.outcome is Outcome.NOT_JUDGED
    assert last.result.message.startswith("no request counters, 10 probes answered")


def test_probes_that_never_return_are_asked_for_once_and_do_not_block():
    found = rulings(Sides(), probes=())
    assert [ruling.probe for ruling in found if ruling.probe] == [10]
    assert found[-1].result.message == "0 requests, no probes"
    assert len(found) < longest(CANARY.settings)


def test_new_leader_ends_the_pause_of_its_predecessor():
    paused = replace(CANARY, share=0, generation=1)
    assert judge(paused, Notes(), Reading(at=0, sides=Sides())).share == 10


def test_promoting_canary_is_neither_paused_nor_ended():
    failing = Side(writes=Totals(requests=5, failed=5))
    each_second = Sides(old=Side(writes=Totals(requests=45)), new=failing)
    found = rulings(each_second, replace(CANARY, phase=CanaryPhase.PROMOTING))
    assert {(ruling.outcome, ruling.share) for ruling in found} == {(Outcome.GO_ON, 10)}


@pytest.mark.parametrize(
    ("tasks", "outcome"),
    [({"candidate", "web.1"}, Outcome.GO_ON), ({"candidate"}, Outcome.ROLL_BACK)],
)
def test_first_failures_of_each_task_of_the_update_are_forgiven(tasks, outcome):
    promoting, notes, sides = replace(CANARY, phase=CanaryPhase.PROMOTING), Notes(), Sides()
    for second in range(40):
        failed = 5 * (second == 31)
        sides += Sides(old=reads(45), new=reads(5, failed), again=reads(failed))
        running = frozenset(tasks if second >= 30 else {"candidate"})
        ruling = judge(promoting, notes, Reading(at=second, sides=sides, new_tasks=running))
        notes = ruling.notes
    assert ruling.outcome is outcome


@pytest.mark.parametrize(
    ("old", "new", "is_slower"),
    [
        (0.05, 0.25, True),
        (0.001, 0.07, False),
        (BUCKETS[5] * 0.99, BUCKETS[5] * 1.01, False),
        (100, 500, False),
    ],
)
def test_slow_is_above_100_ms_and_twice_the_old_median(old, new, is_slower):
    finding = slowness(Sides(old=timed(270, old), new=timed(30, new)), 0.1)
    assert (finding.is_convincing, finding.slow_seconds > 0) == (is_slower, True)


def test_requests_that_clients_give_up_are_slow():
    hanging = Side(reads=Totals(requests=30, abandoned=30))
    assert slowness(Sides(old=timed(270, 0.05), new=hanging), 0.1).is_convincing


def test_rate_limit_counts_only_if_it_refuses_each_probe() -> None:
    def failures(*new: int) -> int:
        return probe_round(ProbeStatuses(old=(200, 200), new=new)).new_failed

    assert (failures(200, 429), failures(429, 429)) == (0, 2)
