"""Records the failures of a deploy that its rollout cannot see."""

from msgspec.structs import replace

from manager.apps.history.adoption import adopted_history
from manager.apps.history.history_store import history_changes, read_history
from manager.apps.history.outcomes import marking_silent
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.version_ledger import FAILED
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.changes import Group
from shoal.model.errors import NotFound


async def note_failed_deploy(operations: ClusterOperations, app: str) -> None:
    """Record a deploy that failed before it created a version.

    Without that record, a rollback after the failure would undo the previous deploy.
    """
    view = operations.memory

    def decide() -> tuple[Group, None]:
        history = read_history(view, app)
        changes = history_changes(view, history.with_attempt(FAILED))
        return Group(changes, f"deploy of {app} failed"), None

    await uninterrupted(operations.writer.write(decide))


async def mark_failed(
    operations: ClusterOperations, clock: Clock, app: str, number: str
) -> None:
    """Mark a running app version as failed, so that later rollbacks avoid it."""
    view = operations.memory

    def decide() -> tuple[Group, None]:
        version = view.keyed(AppVersion, f"{app}/{number}")
        if version is None:
            raise NotFound(f"app {app} has no version {number}")
        failed = replace(version, state=VersionState.FAILED, updated_at=clock.now())
        history = adopted_history(view, app).with_ledger(attempt=None)
        history = history.with_version(failed, replace(history.facts(failed), awaited=()))
        marks = marking_silent(view, history, failed, failed.services)
        changes = (*marks, *history_changes(view, history))
        return Group(changes, f"version {number} of {app} failed"), None

    await operations.writer.write(decide)
