"""Finds the services that do not use the cluster's log driver. Pure."""

from manager.state.view import View
from shoal.model.api.log_driver import LogDriverStatus
from shoal.model.spec.task import LogDriver


def log_driver_status(view: View, driver: LogDriver | None) -> LogDriverStatus:
    own, outdated = [], []
    for service in view.services():
        tasks = view.tasks_of_service(service.id)
        if service.spec.task_template.log_driver is not None:
            own.append(service.spec.name)
        elif any(
            task.wanted
            and not task.ended
            and (task.spec.log_driver or task.log_driver) != driver
            for task in tasks
        ):
            outdated.append(service.spec.name)
    return LogDriverStatus(
        driver=driver.name if driver else "",
        own=tuple(sorted(own)),
        outdated=tuple(sorted(outdated)),
    )
