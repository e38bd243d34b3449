"""Lets the slots start again that gave up while their image was being fetched. Pure."""

from collections.abc import Iterator, Mapping
from datetime import datetime

from manager.orchestration.tasks.slots import by_slot, is_finished, last_task
from manager.state.view import View
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.service_images import image_names
from shoal.model.changes import Delete, Group
from shoal.model.defaults import Mode, mode_of
from shoal.model.formats.image_reference import digest_in
from shoal.model.states import TaskState


def second_tries(view: View, fetched_at: Mapping[str, datetime]) -> Iterator[Group]:
    """Delete the rejected tasks that have used up a restart policy; `fetched_at` is by digest.

    They never ran, so nothing runs twice. The orchestrator then fills their slots.
    """
    for service in view.services():
        digests = (digest_in(name) for name in image_names(service.spec))
        since = max((fetched_at[d] for d in digests if d in fetched_at), default=None)
        is_job = mode_of(service.spec) not in (Mode.REPLICATED, Mode.GLOBAL)
        if since is None or is_job or is_one_off(service.spec.labels):
            continue
        for tasks in by_slot(view.tasks_of_service(service.id)).values():
            rejected = [task for task in tasks if task.status.state is TaskState.REJECTED]
            early = [task for task in rejected if task.created_at <= since and not task.wanted]
            if is_finished(view, tasks) and last_task(tasks) in early:
                yield Group(tuple(map(Delete, early)), "its image is back")
