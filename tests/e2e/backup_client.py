"""Runs `shoal` against a sandbox host, with a backup passphrase."""

import os
import subprocess

from tests.e2e.cluster import ROOT, Cluster

PASSPHRASE = "correct horse"


def shoal(cluster: Cluster, host: str, *words: str, status: int = 0) -> str:
    """Run a command, assert its exit status, and return all its output."""
    done = subprocess.run(
        [*cluster.shoal, "-H", cluster.hosts[host]["docker_host"], *words],
        cwd=ROOT,
        env={**os.environ, "SHOAL_BACKUP_PASSPHRASE": PASSPHRASE},
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr
