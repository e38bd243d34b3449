"""Compose keys that Swarm lacks take effect in real containers."""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

APP = "elements"
PROJECT = {
    "compose.yaml": """
        services:
          web:
            image: busybox
            pull_policy: never
            init: true
            entrypoint: /serve
            container_name: front
            domainname: example.test
            environment: {FORMAT: "{{.Message}}"}
            ports: ["127.0.0.1:18471:80"]
            tmpfs: ["/www:size=1m,mode=1777"]
            volumes: ["./serve.sh:/serve:ro", "./note.txt:/www/note:ro"]
            secrets: [token]
            stop_grace_period: 1m
            post_start:
              - command: sh -c 'echo $$WORD $$(id -u) >> index.html'
                user: "7"
                working_dir: /www
                environment: {WORD: started}
            pre_stop:
              - command: sh -c 'echo leaving > /proc/1/fd/1'
            deploy:
              placement: {constraints: [node.hostname == m1]}
              update_config: {monitor: 1ms}
        secrets:
          token: {file: token.txt}
    """,
    "serve.sh": "#!/bin/sh\nexec httpd -f -h /www\n",
    "note.txt": "one\n",
    "token.txt": "first\n",
}


def shoal(cluster: Cluster, *words: str) -> None:
    command = [*cluster.shoal, *words, "-H", cluster.hosts["m1"]["docker_host"]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def inside(cluster: Cluster, script: str) -> str:
    container = container_of(cluster, "m1", f"{APP}_web")
    return cluster.docker("m1", "exec", container, "sh", "-c", script, check=False).strip()


@pytest.fixture
def removed_afterwards(cluster: Cluster) -> Iterator[None]:
    yield
    cluster.docker("m1", "stack", "rm", APP)
    for host in cluster.hosts:
        eventually(
            partial(cluster.docker, host, "ps", "-aqf", f"name={APP}_"), lambda ids: not ids
        )


@pytest.mark.usefixtures("removed_afterwards")
def test_project_behaves_as_under_compose(cluster: Cluster, tmp_path: Path) -> None:
    deploy = ("deploy", "--name", APP, "-f", str(tmp_path / "compose.yaml"))
    write_files(tmp_path, PROJECT)
    shoal(cluster, *deploy)
    first = container_of(cluster, "m1", f"{APP}_web")
    assert inside(cluster, "cat /www/index.html") == "started 7"
    assert (
        inside(cluster, "echo $FORMAT $(cat /proc/sys/kernel/domainname)")
        == "{{.Message}} example.test"
    )
    eventually(lambda: inside(cluster, "wget -qO- front"), lambda page: page == "started 7")

    from_host = ("run", "--rm", "--network=host", "busybox", "wget", "-qO-", "127.0.0.1:18471")
    assert cluster.docker("m1", *from_host) == "started 7"
    assert {cluster.get(host, 18471) for host in cluster.hosts} == {""}

    write_files(tmp_path, {"note.txt": "two\n", "token.txt": "second\n"})
    shoal(cluster, *deploy)
    assert inside(cluster, "cat /www/note /run/secrets/token") == "two\nsecond"
    assert cluster.docker("m1", "logs", first) == "leaving"
    shoal(cluster, "rollback", APP)
    assert inside(cluster, "cat /www/note /run/secrets/token") == "one\nfirst"


@pytest.mark.usefixtures("removed_afterwards")
def test_failed_post_start_hook_fails_its_task(cluster: Cluster) -> None:
    hooks = json.dumps([{"command": ["sh", "-c", "echo no luck; exit 3"]}])
    cluster.docker(
        *("m1", "service", "create", "-d", "--name", f"{APP}_web", "--no-resolve-image"),
        *("-l", f"com.docker.stack.namespace={APP}", "-l", f"shoal.run.post-start={hooks}"),
        *("--restart-condition=none", "--stop-grace-period=0s", "busybox", "sleep", "600"),
    )
    eventually(
        lambda: cluster.docker("m1", "service", "ps", "--no-trunc", f"{APP}_web"),
        lambda tasks: "post_start hook 1 (sh) exited with 3: no luck" in tasks,
    )
    assert cluster.containers_of(f"{APP}_web") == {}
