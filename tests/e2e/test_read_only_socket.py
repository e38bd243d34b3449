"""`docker-readonly.sock` serves dashboards and proxies, with secrets redacted."""

import subprocess

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

SECRET = "hush"


def test_secrets_are_redacted_in_every_response(cluster: Cluster) -> None:
    cluster.docker(
        "m1",
        *("service", "create", "-d", "--name", "veiled", "--replicas", "5"),
        *("--env", f"PASSWORD={SECRET}", "--label", "traefik.enable=true"),
        *(
            "--log-opt",
            f"tag={SECRET}",
            "--health-cmd",
            f"true {SECRET}",
            "--health-interval",
            "1s",
        ),
        *("--mount", "type=volume,source=veiled,target=/v"),
        *("busybox", "sh", "-c", f"sleep 600; echo {SECRET}"),
    )
    cluster.await_running("m1", "veiled", 5)
    local, remote = (container_of(cluster, host, "veiled") for host in ("m1", "w1"))
    cluster.docker("m1", "exec", local, "true", SECRET)

    def read(*words: str) -> str:
        socket = cluster.run_directory("m1") / "docker-readonly.sock"
        done = subprocess.run(
            ["docker", "-H", f"unix://{socket}", *words],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        assert SECRET not in done.stdout
        return done.stdout

    assert "sleep xxxxx" in read("top", local)
    assert f'"PASSWORD={"x" * 5}"' in read("inspect", local)
    assert f'"PASSWORD={"x" * 5}"' in read("inspect", remote)
    assert '"traefik.enable": "true"' in read("service", "inspect", "veiled")
    assert "sh xxxxx" in read("ps", "--no-trunc")
    # The CLI sends whole seconds, so the newest event appears a second later.
    told = eventually(
        lambda: read("events", "--since", "1m", "--until", "0s"),
        lambda t: "exec_start: true" in t,
    )
    assert "exec_start: true xxxxx" in told
    assert "veiled" in read("system", "df", "-v")
    tasks = read("service", "ps", "-q", "veiled").split()
    assert '"Args"' in read("inspect", *tasks)
    cluster.docker("m1", "service", "rm", "veiled")
