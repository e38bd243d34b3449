"""Describes a copy for the managers, who store every change. Pure."""

from agent.replication.decider import CopyPlan, CopyStep, Facts, Job
from shoal.model.replication.history import CopyHistory
from shoal.model.replication.records import Phase
from shoal.model.replication.reports import Ask, CopyReport, CopyState

_USAGE_STEPS = 50
_PROGRESS_STEP = 10


def describe(
    facts: Facts, plan: CopyPlan, last: CopyReport, compared: int, error: str
) -> CopyReport:
    """Return the report that follows `last`. `compared`: percent of a running comparison."""
    seen = facts.observed
    used = seen.usage.used if seen.usage else last.used_bytes * facts.is_primary
    done, total = seen.progress or (compared, 100)
    return CopyReport(
        record=facts.record,
        state=_state(facts, plan, error),
        is_complete=facts.saved.is_complete and seen.reserved > 0,
        request=plan.request,
        used_bytes=steady(last.used_bytes, used, facts.record.size // _USAGE_STEPS),
        progress=100 * done // max(total, 1) // _PROGRESS_STEP * _PROGRESS_STEP,
        error=error,
    )


def describe_history(facts: Facts, *, is_other_served: bool) -> CopyHistory:
    return CopyHistory(
        uid=facts.record.uid,
        generation=facts.saved.generation,
        missed=facts.missed if facts.is_older else None,
        prefers_other=is_other_served and facts.is_primary,
    )


def steady(reported: int, value: int, tolerance: int) -> int:
    """Return the reported figure again while the real one is close to it."""
    return reported if reported and value and abs(value - reported) <= tolerance else value


def _state(facts: Facts, plan: CopyPlan, error: str) -> CopyState:
    seen = facts.observed
    if seen.engine and plan.request is not None and plan.request.ask is Ask.DROP:
        return CopyState.STALLED
    if Job.CATCH_UP in facts.jobs and not error:
        return CopyState.SYNCING
    if seen.engine and seen.mounted:
        return CopyState.MOUNTED
    if seen.engine and facts.record.phase is Phase.CREATING:
        return CopyState.PREPARING  # an error is about the other copy
    if seen.server is not None:
        return CopyState.SERVING
    waits_for_secondary = plan.step is CopyStep.RESUME or plan.request is not None
    if error and not waits_for_secondary:
        return CopyState.FAILED
    return CopyState.PREPARING if facts.is_primary and not facts.hands_over else CopyState.IDLE
