"""An app that a sandbox deploys from a real git server, as its user sees it."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder
from tests.polling import eventually
from tests.servers.git_server import GitServer, git_server
from tests.tools import tool

RUNNING = ("queued", "deploying")
DOCKERFILE = """\
FROM busybox
COPY . /www
EXPOSE 80
CMD ["httpd", "-f", "-h", "/www"]
"""
CRASHING = DOCKERFILE + "CMD echo no such table; exit 1\n"
_QUICK = {"monitor": "1s", "order": "start-first", "failure_action": "rollback"}


def compose(**web: Any) -> str:
    service = {"build": ".", "init": True, "deploy": {"update_config": _QUICK}}
    volumes = {mount.partition(":")[0]: {} for mount in web.get("volumes", ())}
    named = {name: volume for name, volume in volumes.items() if name.isalpha()}
    return json.dumps({"services": {"web": service | web}, "volumes": named})


def project(page: str, **web: Any) -> dict[str, str]:
    return {"compose.yaml": compose(**web), "Dockerfile": DOCKERFILE, "index.html": page}


@contextmanager
def new_cluster(managers: int) -> Iterator[tuple[Cluster, GitServer]]:
    """Yield a cluster in its default configuration, and a git server."""
    tool("traefik")
    cluster = Cluster(f"gt{os.getpid() % 100000}")
    try:
        cluster.up(managers, 0)
        cluster.load("busybox-latest")
        with git_server(cluster.machine_address) as server:
            yield cluster, server
    finally:
        cluster.sandbox("down")


class GitApp(Folder):
    """A laptop, and the repository of the app that is served at `NAME.test`."""

    def __init__(self, cluster: Cluster, server: GitServer, name: str) -> None:
        super().__init__(cluster, server.place, "m1")
        self.server, self.name = server, name
        self.repository = server.create(f"acme/{name}")
        self.url = f"https://{name}.test"
        self.webhook = ""

    def add(self, *flags: str, status: int = 0) -> str:
        """Add the source over HTTPS."""
        words = ("git", "add", self.name, self.repository.https_url, "--token-stdin")
        words += (f"--ca={self.server.ca}", f"--domain={self.name}.test", *flags)
        return self.shoal(*words, stdin=self.server.token, status=status)

    def sync(self, *flags: str, status: int = 0) -> str:
        return self.shoal("git", "sync", self.name, *flags, status=status)

    def get(self, path: str) -> Any:
        """GET a path below the app's; None on failure."""
        return self.cluster.call(self.host, f"/shoal/v1/apps/{self.name}/{path}")

    def notify(self) -> None:
        """Call the webhook."""
        self.webhook = self.webhook or self.get("git")["WebhookURL"]
        curl = ["curl", "-fsSk", "--noproxy", "*", "-d", "{}", self.webhook]
        subprocess.run(curl, check=True, stdout=subprocess.DEVNULL, timeout=60)

    def push(self, files: dict[str, Any], branch: str = "main") -> dict[str, Any]:
        """Push, call the webhook, and return the branch's status after the deploy."""
        commit = self.repository.push(files, branch=branch)
        self.notify()
        return self.result(commit)

    def result(self, commit: str) -> dict[str, Any]:
        def ended() -> dict[str, Any]:
            source = self.get("git") or {}
            branches = filter(None, (source.get("Head"), *source.get("Reviews", ())))
            return next((one for one in branches if one["Commit"]["ID"] == commit), source)

        return eventually(ended, lambda one: one.get("State", "queued") not in RUNNING, 120)

    def versions(self) -> list[tuple[str, str]]:
        """Return the commit and the state of each version."""
        history = eventually(partial(self.get, "history"), bool)
        return [((one.get("Commit") or {}).get("ID"), one["State"]) for one in history]

    def containers(self) -> dict[str, str]:
        return self.cluster.containers_of(f"{self.name}_web")

    def page(self, url: str = "") -> str:
        """Fetch a page through the ingress, with the cluster's CA; "" on failure."""
        if not (authority := self.path / "ingress.pem").exists():
            authority.write_text(self.shoal("ingress", "ca"))
        curl = ["curl", "-fs", "-m30", "--noproxy", "*", "--cacert", authority, url or self.url]
        curl += ["--resolve", f"*:443:{self.cluster.hosts[self.host]['address']}"]
        return subprocess.run(curl, capture_output=True, text=True, check=False).stdout
