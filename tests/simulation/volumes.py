"""Checks that a slot does not leave the host on which it has used a local volume."""

from manager.store.keys import object_key
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.shoal_labels import ABANDON_VOLUMES
from shoal.model.states import TaskState
from tests.simulation.truth import STALE, Revision, Truth

Use = tuple[str, int, str]
"""A service's name, a slot, and the source of a mount."""


class LocalVolumes:
    """Checks each revision. It knows tasks only, not what the leader records."""

    def __init__(self, truth: Truth) -> None:
        self._truth = truth
        self._homes: dict[Use, tuple[NodeID, float]] = {}
        self._known_to_leader: set[tuple[Use, NodeID, float]] = set()

    def check(self, revision: Revision) -> None:
        for event in revision.events:
            before, task = event.before, event.after
            if not isinstance(task, Task):
                self._forget_released(revision.at)
                continue
            container = task.spec.container_spec
            if not task.slot or task.node_id is None or container is None:
                continue
            for mount in container.mounts:
                use = (task.service_spec.name, task.slot, mount.source)
                if not isinstance(before, Task) or before.node_id is None:
                    self._assigned(task, use, revision.at)
                elif task.status.state is TaskState.RUNNING and task.wanted:
                    self._homes.setdefault(use, (task.node_id, revision.at))
                    self._forget_released(revision.at)
                elif use in self._homes and self._leader_saw_it_run(task):
                    self._known_to_leader.add((use, task.node_id, self._homes[use][1]))

    def _leader_saw_it_run(self, task: Task) -> bool:
        """The leader writes a task with the last status that it knows."""
        part = self._truth.view.part(object_key(task))
        return part is not None and part.record.status.state is TaskState.RUNNING

    def _assigned(self, task: Task, use: Use, now: float) -> None:
        if use not in self._homes or self._homes[use][0] == task.node_id:
            return
        home, since = self._homes.pop(use)
        if now - since > STALE or (use, home, since) in self._known_to_leader:
            name = self._truth.name(task)
            self._truth.report(f"{name} goes to {task.node_id}, but its volume is on {home}")

    def _forget_released(self, now: float) -> None:
        """Forget hosts that a service may abandon, and removed ones of removed services."""
        view = self._truth.view
        for use, (home, since) in tuple(self._homes.items()):
            service = view.service_named(use[0])
            is_removed = view.node(home) is None
            # The leader may not have seen the task run before its node or service was removed.
            is_unseen = (service is None or is_removed) and now - since <= STALE
            abandons = service is not None and service.spec.labels.get(ABANDON_VOLUMES) == home
            if is_unseen or abandons or (service is None and is_removed):
                del self._homes[use]
