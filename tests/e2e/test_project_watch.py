"""`develop.watch` updates a service's replicas on other nodes."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.cli.watch.containers import Container
from shoal.cli.watch.rules import watch_rules
from shoal.cli.watch.snapshots import Changes
from shoal.cli.watch.watcher import Deployment, Running, ServiceWatcher
from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.project_files import project_of, write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

_FILES = {
    "compose.yaml": """
        services:
          web:
            image: busybox
            develop:
              watch:
                - {path: src, action: sync, target: /tmp/app, initial_sync: true}
                - {path: app.conf, action: sync+restart, target: /tmp/}
                - {path: trigger, action: restart}
                - path: styles
                  action: sync+exec
                  target: /tmp/styles
                  exec:
                    command: sh -c 'echo $$WORD $$(id -u) $$(ls); exit 3'
                    user: "7"
                    working_dir: /tmp/styles
                    environment: [WORD=hello]
        """,
    "src/old/file": "old",
    "src/becomes-file/file": "",
    "src/becomes-directory": "",
}

_BUILT_PROJECT = {
    "compose.yaml": """
        name: watching
        services:
          web:
            build: .
            init: true
            command: sleep 1000
            deploy:
              update_config: {monitor: 1ms}
            develop:
              watch:
                - {path: page, action: sync, target: /app/}
                - {path: packages, action: rebuild}
        """,
    "Dockerfile": "FROM busybox\nCOPY page packages /app/\n",
    "page": "first page,",
    "packages": "first packages",
}


@pytest.fixture
def containers(cluster: Cluster) -> Iterator[list[str]]:
    cluster.docker(
        *("m1", "service", "create", "-d", "--name", "watched", "--replicas", "2", "--init"),
        *("--constraint", "node.role==worker", "--user", "1000", "--read-only"),
        *("--mount", "type=volume,dst=/tmp", "busybox", "sleep", "1000"),
    )
    try:
        cluster.await_running("m1", "watched", 2)
        tasks = cluster.docker("m1", "service", "ps", "-q", "watched").split()
        form = "{{.Status.ContainerStatus.ContainerID}}"
        yield cluster.docker("m1", "inspect", "-f", form, *tasks).split()
    finally:
        cluster.docker("m1", "service", "rm", "watched")


async def test_sync_restart_and_exec_actions_reach_every_replica(
    cluster: Cluster, containers: list[str], tmp_path: Path
) -> None:
    first, late = containers
    replicas, said = {first: "web.1"}, list[str]()

    async def running(service: str) -> Running:
        return Running("busybox", replicas)

    async def redeploy(project: Project, services: Sequence[str]) -> None:
        said.append("deployed")

    async def after(files: dict[str, str]) -> list[str]:
        write_files(tmp_path, files)
        said.clear()
        await watcher.apply(watcher.scan())
        return said

    def files_in(container: str) -> list[str]:
        script = "cd /tmp; find * -type f -exec stat -c '%n %u %s' {} + | sort"
        return cluster.docker("m1", "exec", container, "sh", "-c", script).splitlines()

    url, project = cluster.hosts["m1"]["docker_host"], project_of(tmp_path, _FILES)
    rules, deployment = watch_rules(project, ["web"]), Deployment(redeploy, running)
    async with contextlib.aclosing(Client(url, url.removeprefix("unix://"))) as client:
        watcher = ServiceWatcher(client, project, rules, deployment, said.append)
        assert await after({}) == ["web.1: synced /tmp/app: 5 written, 0 removed"]
        shutil.rmtree(tmp_path / "src")
        await after({"src/becomes-file": "1", "src/becomes-directory/ä $x": "22"})
        assert (await after({"styles/a.css": ""}))[1:] == [
            "web.1: hello 7 a.css",
            "web.1: sh exited with code 3",
        ]
        started = cluster.docker("m1", "inspect", "-f", "{{.State.StartedAt}}", first)
        assert (await after({"app.conf": "333"}))[1:] == ["web.1: restarted"]
        assert cluster.docker("m1", "inspect", "-f", "{{.State.StartedAt}}", first) != started
        assert await after({"trigger": ""}) == ["web.1: restarted"]
        replicas[late] = "web.2"
        assert {line.partition(":")[0] for line in await after({})} == {"web.2"}
        assert await after({}) == []
    assert (
        files_in(first)
        == files_in(late)
        == [
            "app.conf 1000 3",
            "app/becomes-directory/ä $x 1000 2",
            "app/becomes-file 1000 1",
            "styles/a.css 1000 0",
        ]
    )


@pytest.mark.slow
async def test_sync_leaves_files_with_an_app_that_changes_its_user(
    cluster: Cluster, tmp_path: Path
) -> None:
    script = "mkdir /tmp/app; touch /tmp/app/old; chown -R 911 /tmp/app; exec sleep 1000"
    container = cluster.docker("m1", "run", "-d", "--init", "busybox", "sh", "-c", script)
    owners = partial(cluster.run, "m1", "exec", container, "sh", "-c", "stat -c%u /tmp/app/*")
    files = {"compose.yaml": _FILES["compose.yaml"], "src/old": "edited", "src/new": ""}
    url, project = cluster.hosts["m1"]["docker_host"], project_of(tmp_path, files)
    try:
        eventually(owners, lambda done: done.stdout == "911\n")
        async with contextlib.aclosing(Client(url, url.removeprefix("unix://"))) as client:
            rule = watch_rules(project, ["web"])[0]
            await Container(client, container, print).sync(rule, Changes([], ["old", "new"]))
        assert owners().stdout.split() == ["911", "911"]
    finally:
        cluster.docker("m1", "rm", "-f", container)


@pytest.mark.slow
def test_deploy_with_watch_syncs_and_rebuilds_until_it_is_interrupted(
    cluster: Cluster, tmp_path: Path
) -> None:
    folder, log = tmp_path / "project", tmp_path / "output"
    write_files(folder, _BUILT_PROJECT)
    command = [*cluster.shoal, "deploy", "--watch"]
    environment = {**os.environ, "DOCKER_HOST": cluster.hosts["m1"]["docker_host"]}

    def await_output(text: str, times: int = 1) -> None:
        eventually(log.read_text, lambda output: output.count(text) >= times, seconds=120)

    def served() -> str:
        files = ("/app/page", "/app/packages")
        return shoal(cluster, "m1", "exec", "watching/web", "--", "cat", *files).strip()

    with (
        log.open("w") as output,
        subprocess.Popen(
            command,
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            # A test run in the background ignores this signal, and its children inherit that.
            preexec_fn=partial(signal.signal, signal.SIGINT, signal.SIG_DFL),
        ) as process,
    ):
        try:
            await_output("for web: rebuild")
            assert served() == "first page,first packages"

            write_files(folder, {"page": "second page,"})
            await_output("synced /app")
            assert served() == "second page,first packages"

            write_files(folder, {"packages": "second packages"})
            await_output("Deployed watching", times=2)
            assert served() == "second page,second packages"

            process.send_signal(signal.SIGINT)
            process.wait(timeout=30)
            assert "No longer watching; watching keeps running." in log.read_text()
            assert served() == "second page,second packages"
        finally:
            process.kill()
            shoal(cluster, "m1", "rm", "watching", "--yes")
