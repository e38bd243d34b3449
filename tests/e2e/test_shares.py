"""After a reboot, only the containers that use a share wait until it is mounted."""

import json
import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem
from tests.polling import eventually
from tests.servers.fuse import rclone_mount

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

WRITERS = {"app", "service", "plain", "volume"}


@pytest.fixture
def node(images: None, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """One manager. A parameter is the number of workers."""
    found = Cluster(f"shares{os.getpid() % 100000}")
    try:
        found.up(1, getattr(request, "param", 0))
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


def writer(name: str) -> list[str]:
    return ["sh", "-c", f"touch /data/{name}; exec sleep 9999"]


def written(directory: Path) -> set[str]:
    return {file.name for file in directory.rglob("*") if file.is_file()}


def start_writers(node: Cluster, nas: Path, file: Path) -> None:
    docker, kill = partial(node.docker, "m1"), "--stop-signal=KILL"
    app = {"image": "busybox", "stop_signal": "SIGKILL", "restart": "always"}
    app |= {"command": writer("app"), "volumes": [f"{nas}/new/app:/data"]}
    file.write_text(json.dumps({"services": {"web": app}}))
    assert "on a network file system" in shoal(node, "m1", "deploy", "--name=a", f"-f{file}")
    create = ("service", "create", "-d", "--no-resolve-image", "--restart-delay=1s", kill)
    mount = f"--mount=type=bind,src={nas},dst=/data"
    docker(*create, "--name=shared", mount, "busybox", *writer("service"))
    docker(*create, "--name=local", "busybox", "sleep", "9999")
    docker("volume", "create", "-otype=none", "-oo=bind", f"-odevice={nas}", "bound")
    for name, source in (("plain", f"{nas}/plain"), ("volume", "bound")):
        run = ("run", "-d", "--restart=unless-stopped", kill, f"--name={name}")
        docker(*run, f"-v{source}:/data", "busybox", *writer(name))


def await_waiting(node: Cluster, nas: Path) -> None:
    docker = partial(node.docker, "m1")
    node.await_running("m1", "local", 1)
    for service in ("a_web", "shared"):
        tasks = partial(docker, "service", "ps", "--no-trunc", service)
        eventually(tasks, lambda text: f"waits for share {nas}, which is not mounted" in text)
    for name in ("plain", "volume"):
        state = partial(docker, "inspect", "-f", "{{.State.Status}} {{.State.Error}}", name)
        eventually(state, lambda text: text.startswith(f"restarting share {nas} is not mount"))
    assert not list(nas.iterdir())


def test_containers_wait_for_their_share_and_never_write_under_it(
    node: Cluster, tmp_path: Path
) -> None:
    docker, file = partial(node.docker, "m1"), tmp_path / "project/compose.yaml"
    first, second, nas = (tmp_path / name for name in ("first", "second", "nas"))
    for directory in (first, second / "plain", nas, file.parent):
        directory.mkdir(parents=True)
    with rclone_mount(first, nas):
        start_writers(node, nas, file)
        eventually(partial(written, first), WRITERS.__eq__)
        # As after an upgrade from 0.4: the next agent learns the share from its containers.
        (node.run_directory("m1").with_name("state") / "shares.json").unlink()
        agent = node.pids("m1")["agent"]
        os.kill(agent, signal.SIGKILL)
        eventually(lambda: node.pids("m1")["agent"], lambda pid: pid not in (None, agent))
        eventually(lambda: node.call("m1", "/info"), bool)
        node.reboot("m1", stays_off=True)

    node.sandbox("start", "m1")
    await_waiting(node, nas)
    problem = f"a_web is down: it waits for share {nas}"
    await_problem(node, problem)
    status = shoal(node, "m1", "status", status=1)
    assert problem in status
    assert f"{nas}/new/app would get the local disk" in " ".join(status.split())
    plan = shoal(node, "m1", "deploy", "--name=a", f"-f{file}", "--dry-run")
    assert f"is in {nas}, which is not mounted on m1" in plan
    refusal = docker("run", "--rm", f"-v{nas}/other:/data", "busybox", "true", check=False)
    assert f"share {nas} is not mounted (fuse.rclone)" in refusal
    assert not list(nas.iterdir())

    with rclone_mount(second, nas):
        eventually(partial(written, second), WRITERS.__eq__)
        node.reboot("m1", stays_off=True)

    node.sandbox("start", "m1")
    await_waiting(node, nas)
    (nas / "plain").mkdir()
    assert "now use the local directory" in shoal(
        node, "m1", "volume", "forget-share", str(nas)
    )
    eventually(partial(written, nas), WRITERS.__eq__)


@pytest.mark.parametrize("node", [1], indirect=True)
def test_share_of_a_worker_is_forgotten_through_a_manager(
    node: Cluster, tmp_path: Path
) -> None:
    source, nas = tmp_path / "source", tmp_path / "nas"
    source.mkdir()
    nas.mkdir()
    run = ("run", f"-v{nas}:/data", "busybox", "touch", "/data/file")
    with rclone_mount(source, nas):
        node.docker("w1", *run)
        node.reboot("w1", stays_off=True)
    node.sandbox("start", "w1")
    eventually(lambda: node.call("w1", "/info"), bool)
    assert "is not mounted" in node.docker("w1", *run, check=False)

    forget = partial(shoal, node, "m1", "volume", "forget-share", str(nas))
    assert str(nas) in forget(status=1)
    state = partial(node.docker, "m1", "node", "inspect", "-f", "{{.Status.State}}", "w1")
    eventually(state, "ready".__eq__)
    assert "Containers on w1 now use" in forget("--node=w1")
    node.docker("w1", *run)
    assert written(nas) == {"file"}
