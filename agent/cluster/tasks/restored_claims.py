"""Protects the anonymous volumes of a node that was away during a restore. Pure."""

from msgspec.structs import replace

from shoal.model.assignment import AssignedVolumes, Assignments, OutdatedVolume
from shoal.model.states import TaskState


def with_lost_claims_marked(before: Assignments, restored: Assignments) -> AssignedVolumes:
    """Return the restored volumes, with those that the backup does not know as outdated.

    Otherwise they would be deleted with their containers. A task that keeps running reports its
    volumes, and the leader claims them again.
    """
    volumes = restored.volumes
    known = {claim.name for claim in volumes.claimed} | {mark.name for mark in volumes.outdated}
    running = {
        task.service_name
        for task in restored.tasks.values()
        if task.id in before.tasks and task.desired_state <= TaskState.RUNNING
    }
    marks = (
        OutdatedVolume(name=claim.name, service=claim.service, moved_to="a new volume")
        for claim in before.volumes.claimed
        if claim.adopted_at and claim.name not in known and claim.service not in running
    )
    return replace(volumes, outdated=(*volumes.outdated, *marks))
