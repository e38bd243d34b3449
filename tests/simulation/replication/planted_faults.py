"""Violations of each rule in `shoal.model.replication`, which the checks must find."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from agent.replication import decider
from agent.replication.decider import CopyPlan, CopyStep, Facts
from manager.orchestration.replication import nodes, older_copies, restored, roles, rules
from tests.doubles.simulated_data_path import SimulatedCopy

Plant = Callable[[pytest.MonkeyPatch], None]


def _misinform(patch: pytest.MonkeyPatch, change: Callable[[Facts], Facts]) -> None:
    """Let the nodes' decider see changed facts."""
    decide = decider.decide
    patch.setattr(decider, "decide", lambda facts: decide(change(facts)))


def _overrule(patch: pytest.MonkeyPatch, plan: Callable[[Facts], CopyPlan | None]) -> None:
    """Replace some plans of the nodes' decider."""
    decide = decider.decide
    patch.setattr(decider, "decide", lambda facts: plan(facts) or decide(facts))


def drop_without_asking(patch: pytest.MonkeyPatch) -> None:
    """Rule 1: go on with one copy as soon as the other is silent."""

    def plan(facts: Facts) -> CopyPlan | None:
        is_stalled = facts.is_primary and facts.is_mirrored and facts.is_silent
        return CopyPlan(step=CopyStep.USE_SINK) if is_stalled else None

    _overrule(patch, plan)


def serve_after_promotion(patch: pytest.MonkeyPatch) -> None:
    """Rule 2: the new primary lets its server run, which answers the old primary."""

    async def forget_server(copy: SimulatedCopy) -> None:
        copy._server = None

    patch.setattr(SimulatedCopy, "stop_server", forget_server)


def never_fence(patch: pytest.MonkeyPatch) -> None:
    """Rule 3: a deposed primary takes the new record for a drop."""

    def plan(facts: Facts) -> CopyPlan | None:
        if facts.is_primary or not facts.observed.engine:
            return None
        return CopyPlan() if facts.observed.sink else CopyPlan(step=CopyStep.USE_SINK)

    _overrule(patch, plan)


def forget_unanswered_join(patch: pytest.MonkeyPatch) -> None:
    """Rule 4: a copy whose join has no answer counts as stale when it falls silent."""

    def change(facts: Facts) -> Facts:
        if facts.is_silent or facts.observed.sink:
            return replace(facts, saved=replace(facts.saved, join_epoch=None))
        return facts

    _misinform(patch, change)


def keep_key_across_reboots(patch: pytest.MonkeyPatch) -> None:
    """Rule 5: the server comes back after a power cut, and the old link reconnects."""

    def lose_cache(copy: SimulatedCopy) -> None:
        if copy.state.server is None:
            lose_power(copy)
        elif copy.image is not None:
            copy.image.lose_power(copy._node.lan.rng)

    lose_power = SimulatedCopy.lose_power
    patch.setattr(SimulatedCopy, "lose_power", lose_cache)


def take_crash_for_clean_stop(patch: pytest.MonkeyPatch) -> None:
    """Rule 6: both copies stay current after a crash."""
    _misinform(patch, lambda facts: replace(facts, saved=replace(facts.saved, is_sealed=True)))


def promote_stale_copy(patch: pytest.MonkeyPatch) -> None:
    """Rule 7: the leader promotes any complete copy."""
    patch.setattr(
        rules,
        "may_promote",
        lambda view, record, node: (
            nodes.is_up(view, node) and nodes.has_complete_copy(view, node, record)
        ),
    )


def change_restored_records(patch: pytest.MonkeyPatch) -> None:
    """Rule 8: the leader drops and promotes before a restored record is confirmed."""
    patch.setattr(roles, "may_change", lambda _view, _volume: True)


def confirm_without_reports(patch: pytest.MonkeyPatch) -> None:
    """Rule 8: a restored record is confirmed although its nodes have not reported."""
    patch.setattr(restored, "is_newest", lambda _record, _saved: True)


def keep_mark_at_checkpoints(patch: pytest.MonkeyPatch) -> None:
    """Rule 9: the bitmap forgets writes, although a snapshot without them has the same mark."""
    checkpoint = SimulatedCopy.checkpoint
    patch.setattr(SimulatedCopy, "checkpoint", lambda copy, _flushed=None: checkpoint(copy))


def drop_running_copy(patch: pytest.MonkeyPatch) -> None:
    """Rule 9: a restarted primary overwrites a copy that has run throughout."""
    patch.setattr(rules, "prefers_other", lambda _view, _record: False)


def promote_older_copy(patch: pytest.MonkeyPatch) -> None:
    """Rule 9: the managers do not notice that a copy's generation has fallen."""
    patch.setattr(older_copies, "history_of", lambda _view, _node, _record: None)
