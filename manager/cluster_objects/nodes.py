"""Updates and removes nodes.

An update only stores the desired role. `manager.nodes.membership.demotion` then removes a
demoted manager from the Raft members; a promoted node joins them by itself. The leader decides
whether a node is ready or down.
"""

from collections.abc import Callable, Iterator

import msgspec

from manager.cluster_objects.lookup import find_node
from manager.cluster_objects.store_writer import StoreWriter
from manager.state.app_policies.restarting_nodes import counts_as_ready, is_overdue
from manager.state.view import View, is_returning
from manager.store.memory import Memory
from shoal.common.aio.waiting import wait_for_condition
from shoal.common.clock import Clock
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.nodes import plugins
from shoal.model.objects import Node, Task, TaskStatus
from shoal.model.spec.node import NodeSpec
from shoal.model.states import NodeRole, NodeState, TaskState
from shoal.model.validate.node import check_node
from shoal.model.validate.spec_errors import failed_precondition, out_of_sequence

_MANAGER = NodeRole.MANAGER.value
_DEMOTION_SECONDS = 15.0
_REPORT_SECONDS = 3.0


class Nodes:
    """Updates and removes nodes."""

    def __init__(self, writer: StoreWriter, memory: Memory, clock: Clock) -> None:
        self._writer = writer
        self._memory = memory
        self._clock = clock

    async def update(
        self,
        name_or_id: str,
        spec: NodeSpec,
        version: int,
        check: Callable[[Node], None] = lambda _: None,
    ) -> None:
        """Replace the spec: labels, availability, role. `check` can refuse it in the write."""
        check_node(spec)
        # the node's report may still be in flight
        if named := set(plugins.labelled(spec.labels)):
            await self._wait_while(
                name_or_id,
                lambda node: bool(
                    named.difference(
                        plugins.labelled(node.spec.labels),
                        plugins.reported(node, plugins.REVISION),
                    )
                ),
                _REPORT_SECONDS,
            )

        def decide() -> tuple[Group, None]:
            node = find_node(self._memory, name_or_id)
            # Changes that the leader or the node wrote since the caller read it (state, role,
            # description) do not conflict with a new spec.
            if not node.spec_since <= version <= node.version:
                raise out_of_sequence()
            if node.spec.role == _MANAGER and spec.role != _MANAGER:
                check_demotion(self._memory, node)
            _check_plugin_label(node, spec)
            check(node)
            changed = msgspec.structs.replace(node, spec=spec, updated_at=self._clock.now())
            if is_returning(changed) and not is_returning(node):  # demoted before it rejoined
                changed = msgspec.structs.replace(changed, role=NodeRole.WORKER)
            return Group((Update(changed),), f"node {node.hostname} updated"), None

        await self._writer.write(decide)

    async def remove(
        self, *names_or_ids: str, force: bool, check: Callable[[], None] = lambda: None
    ) -> None:
        """Remove all of these nodes or none; their tasks become ORPHANED.

        If a node is being demoted, wait for that first: users often run `demote` and `rm`
        back to back. `check` can refuse the removal in the write.
        """

        def decide() -> tuple[Group, None]:
            check()
            nodes = [find_node(self._memory, name) for name in names_or_ids]
            changes = [change for node in nodes for change in self._removal(node, force=force)]
            names = ", ".join(node.hostname for node in nodes)
            return Group(tuple(changes), f"node {names} removed"), None

        for name in names_or_ids:
            if force or find_node(self._memory, name).state is NodeState.DOWN:
                await self._wait_while(name, _is_being_demoted, _DEMOTION_SECONDS)
        await self._writer.write(decide)

    def _removal(self, node: Node, *, force: bool) -> Iterator[Change]:
        _check_removal(node, force=force or is_overdue(self._memory, node))
        for task in self._memory.tasks_of_node(node.id):
            if not task.ended:
                yield Update(self._orphaned(task)) if task.attached is None else Delete(task)
        yield Delete(node)

    async def _wait_while(
        self, name_or_id: str, holds: Callable[[Node], bool], seconds: float
    ) -> None:
        """After a timeout, the request is refused with the reason."""
        with self._memory.woken_by(Node) as woken:
            await wait_for_condition(
                woken, lambda: not holds(find_node(self._memory, name_or_id)), seconds
            )

    def _orphaned(self, task: Task) -> Task:
        now = self._clock.now()
        status = TaskStatus(
            state=TaskState.ORPHANED,
            timestamp=now,
            message="Task belonged to a node that has been deleted",
            container=task.status.container,
        )
        return msgspec.structs.replace(task, status=status, updated_at=now)


def check_demotion(view: View, node: Node) -> None:
    """Refuse to demote the last manager, or one that is needed for the quorum."""
    others = [n for n in view.nodes() if n.spec.role == _MANAGER and n.id != node.id]
    if not others:
        raise failed_precondition("attempting to demote the last manager of the swarm")
    reachable = sum(1 for other in others if counts_as_ready(view, other))
    if reachable < len(others) // 2 + 1:
        raise failed_precondition(
            "can't remove member from the raft: this would result in a loss of quorum"
            f" ({reachable} of the {len(others)} other managers are reachable)"
        )


def _check_plugin_label(node: Node, spec: NodeSpec) -> None:
    """Reject a cluster-wide plugin label unless the node is a manager with that plugin."""
    enabled = plugins.reported(node, plugins.REVISION)
    for name in plugins.labelled(spec.labels):
        if name in plugins.labelled(node.spec.labels):
            continue
        if spec.role != _MANAGER:
            raise failed_precondition(
                f"{plugins.LABEL}: {node.hostname} is a worker: install the plugin on a"
                " manager, and give the label to that node"
            )
        if name not in enabled:
            raise failed_precondition(
                f"{plugins.LABEL}: {node.hostname} has no enabled plugin {name}: run `docker"
                f" plugin install` there first; it has {', '.join(enabled) or 'none'}"
            )


def _is_being_demoted(node: Node) -> bool:
    return node.spec.role != _MANAGER and node.manager is not None


def _check_removal(node: Node, *, force: bool) -> None:
    if node.spec.role == _MANAGER or node.manager is not None:
        raise failed_precondition(
            f"node {node.id} is a cluster manager and is a member of the raft cluster."
            " It must be demoted to worker before removal"
        )
    if not force and node.state is not NodeState.DOWN:
        raise failed_precondition(f"node {node.id} is not down and can't be removed")
