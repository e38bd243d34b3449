"""Copies the images of a rolling update to the nodes of its later slots. Runs on the leader.

An update creates one task after the other, so each node would start its pull only when the
node before it has finished. This is only a head start: a task still fetches what its node
lacks. Images from a registry are left to the tasks, which have the credentials.
"""

from collections.abc import Iterator
from functools import partial

from manager.agents.connector import AgentConnector
from manager.images.copies import copy_image
from manager.images.hosts import ImageHosts
from manager.orchestration.controller_runner import Jobs
from manager.state.app_policies.restarting_nodes import counts_as_ready
from manager.state.view import View
from shoal.common.aio.concurrent import run_all
from shoal.model.apps.files.project_binds import is_data_image
from shoal.model.apps.service_images import image_names
from shoal.model.changes import Event
from shoal.model.defaults import update_rule
from shoal.model.formats.image_reference import parse_reference
from shoal.model.ids import ServiceID
from shoal.model.objects import Node, Service
from shoal.model.states import UpdateState

PARALLEL_COPIES = 2
_Update = tuple[ServiceID, int]


def _update_of(service: object) -> _Update | None:
    """Return the ID and spec version of a service that is being updated."""
    if not isinstance(service, Service) or service.update_status is None:
        return None
    is_updating = service.update_status.state is UpdateState.UPDATING
    return (service.id, service.spec_version) if is_updating else None


def begins_or_ends_update(event: Event, _: View) -> bool:
    return _update_of(event.before) != _update_of(event.after)


class ImagePrefetch:
    """Runs one job for each update, and cancels it when the update ends."""

    def __init__(
        self, view: View, hosts: ImageHosts, agents: AgentConnector, jobs: Jobs
    ) -> None:
        self._view = view
        self._hosts = hosts
        self._agents = agents
        self._jobs = jobs
        self._begun: set[_Update] = set()

    async def reconcile(self) -> None:
        updates = {
            update: service
            for service in self._view.services()
            if (update := _update_of(service))
        }
        for ended in set(self._jobs.running) - updates.keys():
            self._jobs.cancel(ended)
        for update in updates.keys() - self._begun:
            self._jobs.start(update, partial(self.prefetch, updates[update]))
        self._begun = set(updates)

    async def prefetch(self, service: Service) -> None:
        """Copy the service's new images once, in the order of its slots."""
        if update_rule(service.spec).strict:  # the copies could slow its first pull down
            return
        for name in image_names(service.spec):
            if "@" in name and not is_data_image(name):
                await self._prefetch_image(service, name)

    async def _prefetch_image(self, service: Service, name: str) -> None:
        if not (nodes := self._later_nodes(service, name)):
            return
        copies = await self._hosts.ask(self._hosts.managers(), parse_reference(name))
        if not copies or not all(copy.made_here for copy in copies):
            return
        having = {copy.node for copy in copies}
        queue = (node for node in nodes if node.id not in having)
        await run_all(self._copy_in_turn(queue, name) for _ in range(PARALLEL_COPIES))

    async def _copy_in_turn(self, queue: Iterator[Node], name: str) -> None:
        for node in queue:
            await copy_image(self._agents, node, name, for_app=self._hosts.is_for_app(name))

    def _later_nodes(self, service: Service, name: str) -> list[Node]:
        """Return the nodes of the slots that have no new task yet, and need the image."""
        tasks = [task for task in self._view.tasks_of_service(service.id) if task.wanted]
        replaced = {task.replaces for task in tasks}
        node_ids = dict.fromkeys(
            task.node_id
            for task in sorted(tasks, key=lambda task: (task.slot, task.node_id or ""))
            if task.id not in replaced
            and task.spec.placement == service.spec.task_template.placement
            and name not in image_names(task.service_spec)
        )
        nodes = (self._view.node(node_id) for node_id in node_ids if node_id is not None)
        return [n for n in nodes if n and counts_as_ready(self._view, n)]
