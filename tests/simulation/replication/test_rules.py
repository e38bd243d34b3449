"""Replicated volumes keep their invariants in many runs, and lose them without any one rule."""

import pytest

from tests.simulation.faults import RESTARTS
from tests.simulation.replication import planted_faults
from tests.simulation.replication.faults import OLD_SNAPSHOT, SHUTDOWN, SNAPSHOT
from tests.simulation.replication.world import RESTORE, simulate
from tests.simulation.world import Size

SOON = 20
"""The number of seeds within which a fault must be found."""

LOST, BOTH = "an acknowledged write is lost", "two nodes acknowledge"


@pytest.mark.seeds(6, full=40, fresh=40)
def test_no_invariant_is_violated(seed: int) -> None:
    history = simulate(seed)
    assert not history.violations, history.report()


@pytest.mark.seeds(1, full=20, fresh=20)
def test_volume_has_one_writer_through_restarts_and_absent_agents(seed: int) -> None:
    history = simulate(seed, (*RESTARTS, "power cut", "copies cut apart"))
    assert not history.violations, history.report()


@pytest.mark.seeds(1, full=10, fresh=10)
def test_no_write_is_lost_when_a_shutdown_ends_the_quorum(seed: int) -> None:
    size = Size(nodes=2, managers=1 + seed % 2)
    history = simulate(seed, (SHUTDOWN, SHUTDOWN, SHUTDOWN, "copies cut apart"), size)
    assert not history.violations, history.report()


@pytest.mark.parametrize(
    ("plant", "profile", "sentence", "first"),
    [
        (planted_faults.drop_without_asking, ("copy unplugged", "copies cut apart"), LOST, 1),
        (planted_faults.serve_after_promotion, ("primary without managers",), BOTH, 2),
        (planted_faults.never_fence, ("copy unplugged",), LOST, 9),
        (planted_faults.forget_unanswered_join, ("lost answer", "process crash"), LOST, 6),
        (planted_faults.keep_key_across_reboots, ("power cut",), LOST, 2),
        (planted_faults.take_crash_for_clean_stop, ("power cut",), "differ", 2),
        (planted_faults.promote_stale_copy, ("stale copy alone",), LOST, 1),
        (
            planted_faults.change_restored_records,
            ("copy unplugged", "power cut", "moves", RESTORE),
            LOST,
            29,
        ),
        (planted_faults.confirm_without_reports, ("copy unplugged", "moves", RESTORE), LOST, 3),
        (planted_faults.keep_mark_at_checkpoints, (SNAPSHOT,), LOST, 3),
        (planted_faults.drop_running_copy, (SNAPSHOT,), LOST, 10),
        (planted_faults.promote_older_copy, (OLD_SNAPSHOT,), LOST, 10),
    ],
)
@pytest.mark.slow
def test_planted_fault_in_a_rule_is_detected(
    monkeypatch: pytest.MonkeyPatch,
    plant: planted_faults.Plant,
    profile: tuple[str, ...],
    sentence: str,
    first: int,
) -> None:
    """Try the seed that once showed the fault, then others, as the product may have changed."""
    plant(monkeypatch)
    for number in (first, *range(SOON)):
        if any(sentence in violation for violation in simulate(number, profile).violations):
            monkeypatch.undo()
            control = simulate(number, profile)
            assert not control.violations, control.report()
            return
    pytest.fail(f"nothing said {sentence!r} in {SOON} seeds")
