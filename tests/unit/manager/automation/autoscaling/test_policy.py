"""The autoscaling policy, fed with one sample a second."""

import random

import pytest

from manager.automation.autoscaling.policy import Policy, Sample
from shoal.model.autoscaling.settings import parse_label

BY_REQUESTS = "min=1,max=50,requests=20"


def changes(label, replicas, loads, room=1000):
    """Return (second, replicas, reason) of each change; a load is a rate, or sample fields."""
    policy, found = Policy(parse_label(label)), []
    for second, load in enumerate(loads):
        fields = load if isinstance(load, dict) else {"requests": load}
        policy.add(Sample(at=second, **fields))
        if scaling := policy.decide(replicas, room):
            policy.note_change()
            replicas = scaling.replicas
            found.append((second, *scaling))
    return found


@pytest.mark.parametrize("replicas", [1, 2, 5, 16])
def test_tripled_load_has_enough_replicas_within_15_seconds(replicas):
    found = changes(BY_REQUESTS, replicas, [20 * replicas] * 60 + [60 * replicas] * 600)
    second, last, _ = found[-1]
    assert second <= 60 + 15
    assert 3 * replicas / 1.1 <= last <= 3 * replicas


def test_replicas_at_most_double_and_stop_at_max():
    found = changes("max=6,requests=20", 1, [1000] * 60)
    assert [change[:2] for change in found] == [(10, 2), (15, 4), (20, 6)]
    assert found[0][2] == "1000 requests/s per replica (target 20)"


def test_load_within_the_tolerance_changes_nothing():
    assert not changes(BY_REQUESTS, 4, [87] * 1000)
    assert [change[1] for change in changes(BY_REQUESTS, 4, [89] * 1000)] == [5]


@pytest.mark.parametrize("mean", [20, 40, 44, 60, 100])
def test_noisy_steady_load_does_not_flap(mean):
    rng = random.Random(mean)
    loads = [max(0.0, rng.gauss(mean, mean**0.5)) for _ in range(3600)]
    numbers = [change[1] for change in changes(BY_REQUESTS, mean // 20, loads)]
    assert numbers == sorted(numbers)
    assert len(numbers) <= 2


def test_bursts_keep_their_replicas_between_them():
    found = changes(BY_REQUESTS, 4, ([80] * 20 + [0] * 240) * 10)
    assert not found


def test_scale_down_goes_to_the_highest_need_of_five_minutes():
    found = changes("min=2,max=9,requests=20", 8, [160] * 400 + [50] * 100 + [0] * 900)
    assert found[0][0] >= 400 + 300
    assert [number for second, number, _ in found if second < 800][-1] == 3
    assert found[-1][1] == 2
    assert found[-1][2].startswith("for 5 minutes at most ")


def test_scale_down_is_one_step_after_a_sudden_drop():
    assert [change[1] for change in changes(BY_REQUESTS, 8, [160] * 400 + [10] * 900)] == [1]


def test_new_policy_waits_five_minutes_and_never_goes_to_zero():
    assert [change[:2] for change in changes("min=0,max=8,requests=20", 8, [0] * 999)] == [
        (310, 1)
    ]


def test_incomplete_samples_scale_up_but_do_not_count_towards_scale_down():
    unknown = {"requests": 0, "is_complete": False}
    assert changes(BY_REQUESTS, 4, [0] * 100 + [unknown] * 1000 + [0] * 300)[0][0] == 1310
    assert changes(BY_REQUESTS, 1, [unknown | {"requests": 40}] * 20)[0][1] == 2


def test_higher_need_of_cpu_and_requests_wins():
    found = changes("max=9,cpu=50%,requests=20", 2, [{"requests": 5, "cpu": 190}] * 999)
    assert found == [(10, 4, "95% CPU per replica (target 50%)")]


def test_service_grows_only_as_far_as_there_is_room():
    assert [change[1] for change in changes(BY_REQUESTS, 2, [500] * 60, room=3)] == [3]
