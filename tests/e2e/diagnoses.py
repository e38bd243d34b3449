"""What `shoal status` and `shoal doctor` print about a sandbox."""

import os
import subprocess
from pathlib import Path

from tests.e2e.cluster import Cluster
from tests.polling import eventually


def in_network_of(cluster: Cluster, host: str) -> tuple[str, ...]:
    """Return a command's prefix. Doctor contacts addresses that exist only in the sandbox."""
    namespace = Path("/run/netns", cluster.hosts[host]["netns"])
    return ("nsenter", f"--net={namespace}") if namespace.exists() else ("unshare", "-n")


def _output(cluster: Cluster, host: str, *words: str) -> str:
    environment = {**os.environ, "DOCKER_HOST": cluster.hosts[host]["docker_host"]}
    command = [*in_network_of(cluster, host), *cluster.shoal, *words]
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=90, check=False
    )
    return " ".join((done.stdout + done.stderr).split())


def status_of(cluster: Cluster, host: str = "m1") -> str:
    return _output(cluster, host, "status")


def doctor_of(cluster: Cluster, host: str) -> str:
    run = cluster.run_directory(host)
    return _output(cluster, host, "doctor", f"--run={run}", f"--state={run.with_name('state')}")


def await_problem(cluster: Cluster, text: str) -> str:
    """Return the status once it contains a text."""
    return eventually(lambda: status_of(cluster), lambda status: text in status, 90, pause=2)
