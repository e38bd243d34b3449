"""Builds the API's view of an app's stored rollout. Pure."""

from manager.state.view import View
from shoal.model.api.apps.rollouts import RolloutStatus, RolloutStep
from shoal.model.rollouts import AppRollout


def rollout_status(view: View, app: str) -> RolloutStatus:
    if (rollout := view.keyed(AppRollout, app)) is None:
        return RolloutStatus()
    if rollout.result is None:
        state = "held" if rollout.is_held else "running"
    else:
        state = "succeeded" if rollout.result.succeeded else "failed"
    return RolloutStatus(
        version=rollout.app_version,
        state=state,
        summary=rollout.result.summary if rollout.result else "",
        updated_at=rollout.updated_at,
        steps=tuple(
            RolloutStep(
                service=step.key,
                phase=step.now.phase,
                state=step.now.state,
                message=step.now.failure.message if step.now.failure else "",
                outcome=step.now.failure.outcome if step.now.failure else "",
            )
            for step in rollout.services.values()
        ),
    )
