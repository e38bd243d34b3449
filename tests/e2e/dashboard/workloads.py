"""Creates services on the shared cluster and removes them after the test."""

import json
from urllib.parse import quote

from tests.e2e.cluster import Cluster
from tests.polling import eventually

NOWHERE = ("--constraint", "node.hostname==nowhere")


class Workloads:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._ids: list[str] = []

    def create(
        self, name: str, *flags: str, script: str = "", image: str = "demo/sleep:1"
    ) -> None:
        """Create a service that sleeps, or runs a shell script."""
        program = ("busybox:latest", "sh", "-c", script) if script else (image,)
        create = ("service", "create", "-d", "--no-resolve-image", "--init", "--name", name)
        words = (*create, "--update-monitor", "1ms", *flags, *program)
        self._ids.append(self._cluster.docker("m1", *words))

    def update(self, name: str, *flags: str) -> None:
        self._cluster.docker(
            "m1", "service", "update", "-d", "--no-resolve-image", *flags, name
        )

    def environment(self, name: str) -> str:
        form = "{{.Spec.TaskTemplate.ContainerSpec.Env}}"
        return self._cluster.docker("m1", "service", "inspect", "-f", form, name).strip("[]")

    def remove_all(self) -> None:
        while self._ids:
            self._remove(self._ids.pop())

    def _remove(self, service: str) -> None:
        eventually(
            lambda: self._cluster.run("m1", "service", "rm", service),
            lambda done: done.returncode == 0 or "not found" in done.stderr,
        )
        eventually(
            lambda: self._cluster.call("m1", "/tasks"),
            lambda tasks: (
                tasks is not None and all(t.get("ServiceID") != service for t in tasks)
            ),
        )
        self.await_no_containers(f"com.docker.swarm.service.id={service}")

    def await_no_containers(self, label: str) -> None:
        cluster, filters = self._cluster, quote(json.dumps({"label": [label]}))
        eventually(
            lambda: [
                cluster.call(host, f"/containers/json?all=1&filters={filters}")
                for host in cluster.hosts
            ],
            lambda left: not any(left),
        )
