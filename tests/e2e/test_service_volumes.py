"""The data of services survives prunes, updates, lost nodes and a restore of the cluster."""

import json
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

SLEEPER = {"image": "busybox", "command": ["sleep", "9999"], "stop_signal": "SIGKILL"}


def deploy(
    cluster: Cluster, folder: Path, db: dict[str, Any], status: int = 0, **top: Any
) -> str:
    file = folder / "compose.yaml"
    file.write_text(json.dumps({"services": {"db": SLEEPER | db}, **top}))
    return shoal(cluster, "m1", "deploy", "--name=vault", "-f", str(file), status=status)


def on(constraint: str) -> dict[str, Any]:
    return {"deploy": {"placement": {"constraints": [constraint]}}}


def inside(cluster: Cluster, host: str, service: str, script: str) -> str:
    running = partial(cluster.docker, host, "ps", "-q", "--filter", f"name={service}.")
    return cluster.docker(host, "exec", eventually(running, bool), "sh", "-c", script)


def await_no_container(cluster: Cluster, host: str, service: str) -> None:
    listing = partial(cluster.docker, host, "ps", "-aq", "--filter", f"name={service}.")
    eventually(listing, lambda found: not found)


@pytest.fixture
def vault(cluster: Cluster) -> Iterator[None]:
    yield
    cluster.run("m1", "stack", "rm", "vault")
    for host in ("w1", "w2", "m1"):
        await_no_container(cluster, host, "vault_db")
        cluster.docker(host, "volume", "rm", "-f", "vault_data")
        cluster.run(host, "rmi", "vault-image")


@pytest.mark.usefixtures("vault")
def test_volumes_survive_update_scale_to_zero_and_prune(
    cluster: Cluster, tmp_path: Path
) -> None:
    docker = partial(cluster.docker, "w1")
    container = cluster.docker("m1", "create", "busybox")
    cluster.docker("m1", "commit", "--change=VOLUME /image", container, "vault-image")
    cluster.docker("m1", "rm", container)
    db = {"image": "vault-image", "volumes": ["data:/named", "/anonymous"]}
    db |= on("node.hostname==w1")
    files = "/image/n /named/n /anonymous/n"
    said = deploy(cluster, tmp_path, db, volumes={"data": {}})
    assert "anonymous volumes of db (/anonymous /image): once a service has written" in said
    inside(cluster, "w1", "vault_db", f"for file in {files}; do echo 7 >$file; done")
    deploy(cluster, tmp_path, db | {"environment": {"V": "2"}}, volumes={"data": {}})
    assert inside(cluster, "w1", "vault_db", f"echo $V; cat {files}").split() == [*"2777"]

    mounts = docker("ps", "--no-trunc", "--filter=name=vault_db.", "--format={{.Mounts}}")
    cluster.docker("m1", "service", "scale", "-d", "vault_db=0")
    await_no_container(cluster, "w1", "vault_db")
    dangling = docker("volume", "ls", "-q", "--filter=dangling=true").split()
    assert set(mounts.split(",")).isdisjoint(dangling)
    assert (
        "in use by service vault_db"
        in cluster.run("w1", "volume", "rm", "-f", "vault_data").stderr
    )
    docker("volume", "prune", "-af")
    cluster.docker("m1", "service", "scale", "-d", "vault_db=1")
    assert inside(cluster, "w1", "vault_db", f"cat {files}").split() == [*"777"]

    unbind = ("--constraint-rm=node.hostname==w1", "--constraint-add=node.role==worker")
    cluster.docker("m1", "service", "update", "-d", *unbind, "vault_db")
    shoal(cluster, "m1", "volume", "move", "vault_data", "--to=w2")
    assert inside(cluster, "w2", "vault_db", f"cat {files}").split() == [*"777"]
    assert set(mounts.split(",")).isdisjoint(docker("volume", "ls", "-q").split())


@pytest.mark.usefixtures("vault")
def test_changed_driver_options_are_refused(cluster: Cluster, tmp_path: Path) -> None:
    def deploy_with(uid: str, status: int = 0) -> str:
        options = {"type": "tmpfs", "device": "tmpfs", "o": f"uid={uid}"}
        db = {"volumes": ["data:/data"]} | on("node.hostname==w1")
        return deploy(cluster, tmp_path, db, status, volumes={"data": {"driver_opts": options}})

    deploy_with("1")
    removal = "volume rm vault_data --node w1"
    assert f"shoal app stop vault/db; shoal {removal}" in deploy_with("2", status=1)
    mount = "src=vault_data,dst=/data,volume-opt=type=tmpfs,volume-opt=device=other"
    update = cluster.run("m1", "service", "update", "-d", f"--mount-add={mount}", "vault_db")
    assert "exists on w1 with other settings" in update.stderr
    shoal(cluster, "m1", "app", "stop", "vault/db")
    shoal(cluster, "m1", *removal.split())
    deploy_with("2")
    assert "uid=2" in inside(cluster, "w1", "vault_db", "grep /data /proc/mounts")


@pytest.mark.usefixtures("vault")
def test_app_removal_keeps_an_anonymous_volume_unless_asked(
    cluster: Cluster, tmp_path: Path
) -> None:
    db = {"volumes": ["/anonymous"]} | on("node.hostname==w1")
    volumes = partial(cluster.docker, "w1", "volume", "ls", "-q")
    before = volumes()
    deploy(cluster, tmp_path, db)
    inside(cluster, "w1", "vault_db", "echo kept >/anonymous/n")
    (name,) = set(volumes().split()) - set(before.split())

    said = shoal(cluster, "m1", "rm", "vault", "--yes")
    assert f"kept volume {name} with its data: it is the anonymous volume of db" in said
    await_no_container(cluster, "w1", "vault_db")
    read = ("run", "--rm", "-v", f"{name}:/v", "busybox", "cat", "/v/n")
    assert cluster.docker("w1", *read) == "kept"

    shoal(cluster, "m1", "volume", "rm", name, "--node=w1")
    deploy(cluster, tmp_path, db)
    shoal(cluster, "m1", "app", "stop", "vault")
    shoal(cluster, "m1", "rm", "vault", "--volumes", "--yes")
    eventually(volumes, lambda found: set(found.split()) <= set(before.split()))


@pytest.fixture
def pair(images: None) -> Iterator[Cluster]:
    hosts = Cluster(f"v{os.getpid() % 100000}")
    try:
        hosts.up(1, 1)
        hosts.load("busybox-latest")
        yield hosts
    finally:
        hosts.sandbox("down")


def test_stale_volume_is_not_reused_after_node_loss_or_restore(
    pair: Cluster, tmp_path: Path
) -> None:
    docker, run = partial(pair.docker, "m1"), partial(shoal, pair, "m1")
    archive, backup = str(tmp_path / "volume"), str(tmp_path / "cluster")
    docker("node", "update", "--availability=pause", "m1")
    deploy(pair, tmp_path, {"volumes": ["/anonymous"]})
    flags = ("-d", "--no-resolve-image", "--stop-signal=KILL", "--mount=src=books,dst=/v")
    docker("service", "create", "--name=books", *flags, "busybox", "sleep", "9999")
    inside(pair, "w1", "books", "echo old >/v/n")
    inside(pair, "w1", "vault_db", "echo kept >/anonymous/n")
    docker("node", "update", "--availability=active", "m1")
    run("volume", "backup", "books", archive)
    run("backup", backup)

    pair.sandbox("kill", "w1")
    errors = partial(docker, "service", "ps", "--no-trunc", "--format={{.Error}}", "books")
    eventually(
        errors, lambda text: "(node is down)" in text and "volume restore books FILE" in text
    )
    assert "Restored volume books on m1" in run("volume", "restore", "books", archive)
    assert inside(pair, "m1", "books", "cat /v/n; echo new >/v/n") == "old"
    start_empty = "add `shoal.volumes.abandon=w1` to `services.db.deploy.labels`"
    await_problem(pair, start_empty)
    assert start_empty in shoal(pair, "m1", "status", status=1)
    labelled = {"labels": {"shoal.volumes.abandon": "w1"}}
    deploy(pair, tmp_path, {"volumes": ["/anonymous"], "deploy": labelled})
    assert inside(pair, "m1", "vault_db", "ls /anonymous") == ""

    pair.sandbox("start", "w1")
    status = partial(pair.run, "w1", "volume", "inspect", "--format={{.Status}}", "books")
    eventually(status, lambda done: "service books moved to m1" in done.stdout)
    problems = pair.call("m1", "/shoal/v1/problems")
    (left,) = [problem for problem in problems if problem["Kind"] == "volume-left"]
    pair.docker("w1", "system", "prune", "-f", "--volumes")
    run(*left["Actions"][0]["Command"].split()[1:])
    assert inside(pair, "w1", "vault_db", "cat /anonymous/n") == "kept"

    docker("service", "scale", "-d", "books=0")
    await_no_container(pair, "m1", "books")
    run("restore", "--force", backup)
    assert inside(pair, "m1", "books", "cat /v/n") == "new"
