"""Apps whose images come from Debian's registry, and the requests that the registry gets."""

import json
import os
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import registry_on

REGISTRY = "127.0.0.1:5000"
_REQUEST = re.compile(r'"(\w+) /v2/\S+/(manifests|tags|blobs)/')


class PublishedApps:
    """A cluster whose hosts all serve the same registry data on loopback."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.directory = cluster, directory
        self._counted = 0

    def publish(self, source: str, *names: str) -> None:
        for name in names:
            image = f"{REGISTRY}/{name}"
            for words in (("tag", source, image), ("push", image), ("rmi", image)):
                self.cluster.docker("m1", *words)

    def shoal(self, *words: str, host: str = "m1", status: int = 0) -> str:
        command = [*self.cluster.shoal, "-H", self.cluster.hosts[host]["docker_host"], *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def deploy(self, app: str, **images: str) -> None:
        """Deploy a service for each image. They have no tasks, which would pull it."""
        services = {
            name: {"image": image, "deploy": {"replicas": 0}} for name, image in images.items()
        }
        file = self.directory / "compose.yaml"
        file.write_text(json.dumps({"services": services}))
        self.shoal("deploy", "--yes", "--name", app, "-f", str(file))

    def outdated(self, *words: str, host: str = "m1", status: int = 0) -> dict[str, Any]:
        report = json.loads(self.shoal("outdated", "--json", *words, host=host, status=status))
        return {f"{image['App']}/{image['Service']}": image for image in report["Images"]}

    def new_requests(self) -> Counter[str]:
        """Count the requests since the last call, such as `HEAD manifests`."""
        found = _REQUEST.findall((self.directory / "access.log").read_text())
        new, self._counted = found[self._counted :], len(found)
        return Counter(map(" ".join, new))


@contextmanager
def published_apps(directory: Path, managers: int = 1) -> Iterator[PublishedApps]:
    cluster = Cluster(f"od{managers}x{os.getpid() % 100000}")
    with ExitStack() as stack:
        stack.callback(cluster.sandbox, "down")
        cluster.up(managers, 0)
        for image in ("demo-web-1", "demo-web-2"):
            cluster.load(image)
        for host in cluster.hosts:
            stack.enter_context(registry_on(cluster, host, directory))
        yield PublishedApps(cluster, directory)
