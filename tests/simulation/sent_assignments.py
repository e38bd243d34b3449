"""Checks that a node's assignments never go back in time and have no unneeded secrets."""

from shoal.model.assignment import Assignments, Stamp
from shoal.model.ids import NodeID
from shoal.model.states import TaskState
from tests.simulation.truth import Truth


class SentAssignments:
    """Checks what managers send and what agents apply."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth

    def sent(self, manager: str, node: NodeID, applied: Stamp, stamp: Stamp) -> None:
        """A manager sends assignments to an agent that registered with `applied`."""
        if stamp < applied:
            self._truth.report(
                f"{manager} tells {node} of {_short(stamp)}, and it has applied"
                f" {_short(applied)}"
            )

    def applied(self, node: NodeID, before: Stamp, after: Stamp) -> None:
        """An agent applies assignments."""
        if after < before:
            self._truth.report(
                f"{node} acts on the older word of {_short(after)} after {_short(before)}"
            )

    def received(self, node: NodeID, assignments: Assignments) -> None:
        """Check that each task belongs to the node, and each secret to one of its tasks."""
        needed = {
            reference.secret_id
            for task in assignments.tasks.values()
            if task.desired_state <= TaskState.COMPLETE
            for reference in task.container.secrets
        }
        for identity in assignments.secrets:
            if identity not in needed:
                self._truth.report(f"{node} has secret {identity} that no task there needs")
        for task in assignments.tasks.values():
            stored = self._truth.view.task(task.id)
            if stored is not None and stored.node_id != node:
                self._truth.report(f"{node} is told of {task.id}, of {stored.node_id}")


def _short(stamp: Stamp) -> str:
    return f"{stamp.incarnation}/{stamp.epoch}/{stamp.revision}"
