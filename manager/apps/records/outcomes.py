"""Enters the verdict of a rollout or a start into the app's history."""

from datetime import datetime

from msgspec.structs import replace

from manager.apps.records.history import History
from manager.apps.records.observation import with_working
from manager.apps.records.rollback_choice import is_after_failure
from manager.apps.specs.health import found_no_node
from manager.orchestration.orchestrator.readiness import readiness_of
from manager.view import View
from shoal.model.apps.ledger import ANSWERED, FAILED, SUCCEEDED
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.defaults import is_job
from shoal.model.rollouts import AppRollout, Phase


def with_verdict(
    view: View, history: History, rollout: AppRollout, state: VersionState, now: datetime
) -> History:
    """Note how a rollout has ended. A version that succeeded once stays deployed."""
    version = history.numbered(rollout.app_version) if rollout.is_last_version else None
    specs = version.services if version is not None else history.live
    untried = history.facts(version).untried if version is not None else ()
    proven = (
        name
        for name, step in rollout.services.items()
        if name not in untried  # it may have been started just now
        if step.now.phase is Phase.SUCCEEDED and (service := view.service_named(name))
        if is_same_spec(specs.get(name), service.spec) and readiness_of(view, service).ready
    )
    history = with_working(history, proven)
    has_failed = rollout.result is not None and not rollout.result.succeeded
    if version is not None and version.state is not VersionState.DEPLOYED:
        left_out = {*history.facts(version).unproven} - rollout.services.keys()
        if version.state is VersionState.FAILED and left_out and not rollout.is_of_settings:
            state = VersionState.FAILED  # nothing has changed, and the broken one was left out
        is_restored = has_failed and _has_restored(history, rollout, version)
        awaits_nodes = has_failed and _lacks_only_nodes(view, rollout)
        history = history.with_version(
            replace(version, state=state, updated_at=now),
            replace(history.facts(version), is_restored=is_restored, awaits_nodes=awaits_nodes),
        )
        if rollout.is_of_settings:
            return history
        if (
            has_failed and state is VersionState.DEPLOYED
        ):  # the cluster's fault: nothing to undo
            return history.with_attempt(FAILED)
        return history.with_ledger(attempt=None)
    if not rollout.starts:
        return history
    if has_failed:
        return history.with_attempt(FAILED)
    outcome = ANSWERED if rollout.is_rollback else SUCCEEDED
    return history.with_attempt(outcome) if is_after_failure(history) else history


def _has_restored(history: History, rollout: AppRollout, version: AppVersion) -> bool:
    """Whether a rollback has failed only in jobs, and in unchanged specs that have worked."""
    failed = {n: s for n, s in rollout.services.items() if s.now.phase is not Phase.SUCCEEDED}
    return bool(version.restores and failed) and all(
        (spec := version.services.get(name)) is not None
        and (
            is_job(spec)
            or (step.action == "keep" and is_same_spec(history.working(name), spec))
        )
        for name, step in failed.items()
    )


def _lacks_only_nodes(view: View, rollout: AppRollout) -> bool:
    """Whether a rollout has failed only in unchanged services that found no node."""
    failed = [s for s in rollout.services.values() if s.now.phase is not Phase.SUCCEEDED]
    return bool(failed) and all(
        s.action == "keep" and found_no_node(view, s.now) for s in failed
    )
