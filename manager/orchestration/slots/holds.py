"""Why a slot may need a new task, and when it has to do without one for now. Pure."""

from enum import Enum, auto

from manager.orchestration.slots.states import Slot
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.state.lifecycle.job_runs import is_unattended_run


class Cause(Enum):
    """Why a slot needs a new task."""

    VACANCY = auto()
    """The service wants the slot, and it is empty."""
    CRASH = auto()
    """Its task has ended. That includes a task that its agent has stopped as unhealthy."""
    UPDATE = auto()
    """Its task is outdated, and the updater has chosen the slot."""
    DRAIN = auto()
    REBALANCE = auto()
    SHUTDOWN = auto()
    LOST_NODE = auto()
    """The node is down or removed, or lost its session before it took the task."""
    MOVE = auto()
    """The node cannot start the task, or a sidecar follows its owner."""


def is_held(make: TaskMaker, slot: Slot, cause: Cause) -> bool:
    """Whether the slot stays as it is, although it needs a new task.

    Every transition asks before it creates a task, or stops one for a successor.
    """
    del cause
    # A job's run on a down node whose host answers may still be working.
    return any(is_unattended_run(make.view, task) for task in slot.living)
