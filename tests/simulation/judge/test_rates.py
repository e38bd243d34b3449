"""How often the judge is wrong. `--full` has 1,000 runs of each harmless case."""

import pytest

from manager.orchestration.canary_analysis.verdicts import Outcome
from shoal.model.canary.records import CanaryMode
from shoal.model.canary.settings import CanarySettings, Judged
from tests.simulation.judge.cases import (
    HALF_FAIL,
    HARMFUL,
    HARMLESS,
    tally,
    with_whole_duration,
)
from tests.simulation.judge.visits import Case, Site, Version

RUNS = 5
MOST_WRITES = 5
"""The other phases of a canary need 5 of its 10 writes."""


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("name", HARMLESS)
def test_harmless_version_is_not_rolled_back(name, request):
    runs = 1000 if request.config.getoption("--full") else 3
    result = tally(HARMLESS[name], runs)
    assert result.rolled_back < runs / 1000
    assert result.record_writes[-1] <= MOST_WRITES


@pytest.mark.parametrize(
    ("name", "seconds", "failed_requests"),
    [
        ("half fail", 9, 25),
        ("half fail, only POST", 10, 25),
        ("half fail, GETs with a body", 12, 25),
        ("half fail, 500 requests/s", 9, 25),
        ("half fail, counters 5 s late", 15, 25),
        ("half fail, only probes", 7, 0),
        ("5 times slower", 28, 0),
    ],
)
def test_harmful_version_is_rolled_back_soon(name, seconds, failed_requests):
    result = tally(HARMFUL[name], RUNS)
    assert result.rolled_back == RUNS
    assert result.seconds[RUNS // 2] <= seconds
    assert result.failed_requests[RUNS // 2] <= failed_requests
    assert result.record_writes[-1] <= MOST_WRITES


@pytest.mark.parametrize("pest", ["POST", "slow", "timeout"])
def test_sticky_client_that_always_gets_the_new_version_causes_no_rollback(pest):
    result = tally(Case(pest=pest, is_pest_on_new=True), RUNS)
    assert result.rolled_back == 0
    assert result.record_writes[-1] >= 2, "no canary was paused"


@pytest.mark.parametrize(("rate", "seconds"), [(1, 15), (5, 13), (20, 15)])
def test_canary_without_a_failure_ends_early_unless_its_duration_is_set(rate, seconds):
    case = Case(rate=rate, visitors=0)
    assert tally(case, 9).seconds[4] <= seconds
    if rate > 1:
        assert tally(with_whole_duration(case), 1).seconds == [30]


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("name", HARMFUL)
def test_early_end_misses_little_that_the_whole_duration_finds(name, request):
    runs = 300 if request.config.getoption("--full") else 20
    early, whole = (
        tally(case, runs) for case in (HARMFUL[name], with_whole_duration(HARMFUL[name]))
    )
    assert whole.rolled_back - early.rolled_back <= 0.05 * runs
    assert sum(early.failed_writes) <= sum(whole.failed_writes)


def test_few_sticky_visitors_are_assigned_anew_until_one_gets_the_new_version():
    result = tally(Case(rate=2, visitors=2), 20)
    assert sum(seconds >= 30 for seconds in result.seconds) <= 1
    assert result.record_writes[-1] <= MOST_WRITES


def test_canary_without_requests_is_not_judged_and_ends_soon():
    site = Site(Case(rate=0), 0)
    ruling = site.run()
    assert (ruling.outcome, site.seconds) == (Outcome.NOT_JUDGED, 4)
    assert ruling.result.message == "0 requests, 10 probes answered"
    assert not ruling.result.is_judged


@pytest.mark.parametrize(
    ("case", "outcome"),
    [
        (Case(old=HALF_FAIL, visitors=0), Outcome.PASSED),
        (Case(old=Version(fails=1, fails_probes=True), rate=0), Outcome.NOT_JUDGED),
    ],
    ids=["requests", "probes"],
)
def test_fix_for_a_broken_old_version_goes_on_at_once(case, outcome):
    site = Site(case, 0)
    assert site.run().outcome is outcome
    assert site.seconds <= 5


def test_versions_that_both_fail_are_not_judged():
    broken = Version(fails=1, fails_probes=True)
    ruling = Site(Case(old=broken, new=broken), 0).run()
    assert ruling.outcome is Outcome.NOT_JUDGED
    assert ruling.result.message.startswith("too many requests fail to compare")


def test_slow_version_passes_if_only_errors_are_judged():
    settings = CanarySettings(judge=Judged.ERRORS)
    case = Case(new=Version(seconds=0.5), visitors=0, settings=settings)
    assert Site(case, 0).run().outcome is Outcome.PASSED


@pytest.mark.parametrize(("rate", "share"), [(2, 50), (50, 10), (1000, 1)])
def test_share_follows_the_traffic_unless_it_is_set(rate, share):
    assert Site(Case(rate=rate), 1).run(limit=8).share == share
    assert Site(Case(rate=rate, settings=CanarySettings(share=20)), 1).run(limit=8).share == 20


def test_hold_goes_on_until_the_new_version_begins_to_fail():
    late = Version(fails=0.5, fails_from=100)
    settings = CanarySettings(share=25)
    site = Site(Case(new=late, visitors=0, mode=CanaryMode.HOLD, settings=settings), 0)
    assert site.run().outcome is Outcome.ROLL_BACK
    assert 100 < site.seconds < 110
