"""Which tasks Shoal must not end by itself, because their nodes have found data in them. Pure.

Rebalancing, sleep and autoscaling wait until the data is in a volume, or is declared
expendable. A failover does not ask: the data of a lost node is out of reach anyway.
"""

from manager.state.app_policies.container_data import at_risk, is_checked
from manager.state.app_policies.kept_files import holders, stored_paths
from manager.state.sidecars import linked_services
from manager.state.view import View
from shoal.model.objects import Service, Task
from shoal.model.volumes.container_data import ContainerData, FoundData
from shoal.model.volumes.locations import NodeVolumeDetails


def has_found_data(view: View, service: Service) -> bool:
    """Whether a task has data outside volumes; also one of a service that moves with it."""
    return any(
        task.wanted and _data_of(view, member, task)
        for member in (service, *linked_services(view, service.spec))
        for task in view.tasks_of_service(member.id)
    )


def found_paths(view: View, service: Service) -> set[str]:
    """Return where a service has data outside volumes, also while it is stopped."""
    running = (task for task in view.tasks_of_service(service.id) if task.wanted)
    tasks = (*running, *holders(view, service))
    paths = {data.path for task in tasks for data in _data_of(view, service, task)}
    return paths - {"/"}  # its node has not searched the container yet


def _data_of(view: View, service: Service, task: Task) -> tuple[FoundData, ...]:
    record = view.keyed(NodeVolumeDetails, task.node_id) if task.node_id else None
    reported = record.details.data if record and record.details else ()
    found = tuple(
        FoundData(kind="", path=path, directory=path, anonymous_volume=volume)
        for data in reported
        if data.task_id == task.id
        for path, volume in data.paths.items()
    )
    # A task that has taken over the files has them in its status before its node searches it.
    found += tuple(FoundData(kind="", path=path, directory=path) for path in stored_paths(task))
    if not found or not is_checked(view, service.spec):
        return ()
    data = ContainerData(service=service.id, started_at=task.created_at, found=found)
    return at_risk(service.spec, data).found
