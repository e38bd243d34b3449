"""A user of a sandbox, who works in a project's folder."""

import os
import subprocess
from pathlib import Path

from tests.e2e.backup_client import PASSPHRASE
from tests.e2e.cluster import Cluster, container_of


class User:
    """Runs the `shoal` of the version that a host of the cluster was last started with."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        self.cluster, self.folder = cluster, folder

    def shoal(
        self, *words: str, stdin: str = "", host: str = "m1", token: str = "", status: int = 0
    ) -> str:
        socket = self.cluster.hosts[host]["docker_host"]
        login = {"SHOAL_TOKEN": token} if token else {}
        variables = {"DOCKER_HOST": socket, "SHOAL_BACKUP_PASSPHRASE": PASSPHRASE, **login}
        done = subprocess.run(
            [*self.cluster.shoal, *words],
            cwd=self.folder,
            env=os.environ | variables,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == status, f"shoal {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def exec(self, service: str, *command: str) -> str:
        host = self.cluster.tasks("m1", service)[0][0]
        container = container_of(self.cluster, host, service)
        return self.cluster.docker(host, "exec", container, *command)
