"""Follows, at each change of the store, whether an app's running tasks reach their backends.

A task needs the host in its variable `NEEDS`. What it can reach is read from the assignments
that the nodes get, and not from a plan.
"""

from collections.abc import Sequence
from typing import Any

from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from shoal.model.apps.change_order import KeptNetworks, RolloutOrder
from shoal.model.changes import Event
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.objects import Task
from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project

DOWNTIME = "warning: downtime: service "


def frontend(needs: str = "api", image: str = "web", **more: Any) -> dict[str, Any]:
    """Return a service with a domain, whose pages need a backend."""
    environment = {"NEEDS": f"http://{needs}/"}
    return {
        "image": image,
        "x-shoal-domain": "shop.test:80",
        "environment": environment,
        **more,
    }


def app(**services: Any) -> dict[str, Any]:
    """Return a Compose document that declares the networks and volumes of its services."""
    document = project(**services)
    for key, service in document["services"].items():
        if isinstance(listed := service.get("networks"), list):
            document["services"][key] = service | {"networks": {name: {} for name in listed}}
    values = document["services"].values()
    networks = {name: {} for service in values for name in service.get("networks", ())}
    volumes = {m["source"]: {} for service in values for m in service.get("volumes", ())}
    return document | {"networks": networks, "volumes": volumes}


def volume(name: str = "data") -> list[dict[str, str]]:
    return [{"type": "volume", "source": name, "target": "/data"}]


def announced(shop: AppCluster) -> list[str]:
    """Return the last command's announcements of downtime, from the service's name on."""
    lines = shop.notices.splitlines()
    return [line.removeprefix(DOWNTIME) for line in lines if line.startswith(DOWNTIME)]


class Visitors:
    """`failures` has what went wrong at any moment since this was created."""

    def __init__(self, shop: AppCluster) -> None:
        self._shop = shop
        self._memory = shop.memory
        self._assignments = NetworkAssignments()
        self.failures: set[str] = set()
        self.started: list[str] = []
        shop.memory.listen(self._on_events)

    def _on_events(self, events: Sequence[Event]) -> None:
        for event in events:
            self._assignments.note(event, self._memory)
            if isinstance(event.after, Task) and event.before is None:
                self.started.append(event.after.service_spec.name.removeprefix(f"{APP}_"))
        self.failures |= self.faults()

    def faults(self) -> set[str]:
        """Return what is wrong now. A task that is stopping may have requests in progress."""
        running = [task for task in self._memory.tasks() if self._takes_requests(task)]
        found = {
            f"{task.service_spec.name} cannot reach {host}"
            for task in running
            for entry in task.spec.container_spec.env
            if entry.startswith("NEEDS=")
            if not self.reaches(task, host := entry.split("/")[2])
        }
        if not any(
            task.wanted and DOMAIN_LABEL in task.service_spec.labels for task in running
        ):
            found.add("no task serves the domain")
        return found

    @staticmethod
    def _takes_requests(task: Task) -> bool:
        name = task.service_spec.name
        return task.status.state is TaskState.RUNNING and name.startswith(f"{APP}_")

    def reaches(self, task: Task, host: str) -> bool:
        networks = (
            self._assignments.of(self._memory, joined.network_id) for joined in task.networks
        )
        return any(
            endpoint.serving and endpoint.service_id == service.service_id
            for network in networks
            for service in network.services.values()
            if host in (service.name, *service.aliases)
            for endpoint in network.endpoints.values()
        )

    def assert_nothing_is_left(self) -> None:
        """No record remains, and each task and name is on the networks of its spec alone."""
        memory = self._memory
        assert not memory.all_keyed(KeptNetworks)
        assert not memory.all_keyed(RolloutOrder)
        for service in memory.services_of_app(APP):
            wanted = {joined.target: joined for joined in service.spec.task_template.networks}
            for task in memory.tasks_of_service(service.id):
                assert not task.wanted or {
                    joined.network_id for joined in task.networks
                } == set(wanted)
            for identity, attachment in wanted.items():
                listed = self._assignments.of(memory, identity).services
                names = set(listed[f"{identity}/{service.id}"].aliases)
                assert {n for n in names if not n.startswith(f"{APP}-")} == {
                    *attachment.aliases
                }
