"""Puts the result of a rollout into a sentence. Pure."""

from collections.abc import Iterable

from manager.apps.records.versions import current_number, kept_versions
from manager.view import View
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.formats.wording import first_names
from shoal.model.rollouts import AppRollout, Phase, RolloutResult, StoredStep

_NAMED = 5


def stopped(app: str, reason: str) -> RolloutResult:
    """Return the result of a rollout that could not go on."""
    return RolloutResult(succeeded=False, summary=f"the deploy of {app} has stopped: {reason}")


def result_of(view: View, rollout: AppRollout, version: AppVersion) -> RolloutResult:
    """Return the result once all services are done; `view` has the version's final state."""
    app, steps = rollout.app, rollout.services.values()
    number = current_number(view, app)
    if failed := [step.key for step in steps if step.now.failure is not None]:
        summary = f"deployment of {app} failed: {first_names(failed, _NAMED)} failed"
        summary += _skipped(steps) + _way_back(view, rollout, number)
        return RolloutResult(succeeded=False, summary=summary)
    number = number or version.number
    if rollout.changed:
        summary = f"Deployed {app} version {number}"
        summary += f" (rollback to version {version.restores})" if version.restores else ""
    elif rollout.starts and not rollout.services.keys().isdisjoint(rollout.stopped):
        summary = f"Started {app}, which is at version {number}"
    else:
        summary = f"No changes: {app} is at version {number}"
    return RolloutResult(succeeded=True, summary=summary)


def _skipped(steps: Iterable[StoredStep]) -> str:
    names = [s.key for s in steps if s.now.phase is Phase.FAILED and s.now.failure is None]
    return f"; not deployed because of that: {first_names(names, _NAMED)}" if names else ""


def _way_back(view: View, rollout: AppRollout, current: int) -> str:
    versions = kept_versions(view, rollout.app)
    good = [version.number for version in versions if version.state is VersionState.DEPLOYED]
    if current in good:
        return f"; the app is at version {current}"
    if good and not rollout.is_of_settings:  # a rollback would keep the new settings
        return f"; `shoal rollback {rollout.app} {good[-1]}` undoes the whole deploy"
    return ""
