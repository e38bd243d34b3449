"""This version restores the backups of each release directly."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.model.releases import series
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem
from tests.polling import eventually
from tests.tools import tool
from tests.upgrade.difference import lost
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import await_connected, restart_with, start_with
from tests.upgrade.user import User
from tests.upgrade.versions import TODAY, Version, since_second

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

COMPOSE = """
services:
  web:
    image: demo/web:1
    environment: [RELEASE=%s]
    stop_signal: KILL
    deploy: {update_config: {monitor: 1ms}}
"""
WITH_VOLUME = """
services:
  web:
    image: demo/web:1
    stop_signal: KILL
    volumes: [data:/data]
    deploy:
      labels: {shoal.backup.test: "false"}
      placement: {constraints: [node.hostname==w1]}
      update_config: {monitor: 1ms}
volumes: {data: {}}
"""


@pytest.fixture
def user(release: Version, tmp_path: Path) -> Iterator[User]:
    """A release's manager `m1`, with a service, its objects and a volume, and a spare host."""
    with release_sandbox(release, 1, 1, "--bare") as cluster:
        cluster.load("demo-web-1")
        cluster.docker(
            "m1", "swarm", "init", "--advertise-addr", cluster.hosts["m1"]["address"]
        )
        cluster.docker("m1", "secret", "create", "key", "-", stdin="sealed")
        cluster.docker("m1", "config", "create", "settings", "-", stdin="plain")
        cluster.docker("m1", "network", "create", "-d", "overlay", "--label=a=b", "inner")
        cluster.docker("m1", "service", "create", "-d", "--name=web", "--secret=key",
                       "--config=settings", "--network=inner", "--publish=8095:80",
                       "--no-resolve-image", "--stop-signal=KILL", "demo/web:1")  # fmt: skip
        cluster.await_running("m1", "web", 1)
        in_volume(cluster, "m1", "echo kept >/data/row")
        yield User(cluster, tmp_path)


def in_volume(cluster: Cluster, host: str, script: str) -> str:
    run = ("run", "--rm", "-v", "data:/data", "--entrypoint=sh", "demo/web:1")
    return cluster.docker(host, *run, "-c", script)


def specs(cluster: Cluster, host: str) -> dict[str, object]:
    """Return what users have declared in the store, by kind and ID."""
    found = {
        f"{kind}/{item['ID']}": item["Spec"]
        for kind in ("services", "secrets", "configs")
        for item in cluster.call(host, f"/{kind}")
    }
    network = cluster.call(host, "/networks/inner")
    return found | {"network": {key: network[key] for key in ("Id", "Labels", "IPAM")}}


def deploy_two_versions(user: User) -> None:
    for version in ("1", "2"):
        (user.folder / "compose.yaml").write_text(COMPOSE % version)
        user.shoal("deploy", "--name=shop")


def check_restored(cluster: Cluster, host: str, release: Version) -> None:
    assert cluster.call(host, "/version")["Platform"]["Name"] == f"Shoal {TODAY.number}"
    (task,) = eventually(lambda: cluster.containers_on(host, "web"), bool)
    assert cluster.docker(host, "exec", task, "cat", "/run/secrets/key") == "sealed"
    assert cluster.docker(host, "exec", task, "cat", "/settings") == "plain"
    eventually(lambda: cluster.get(host, 8095), lambda page: "demo/web:1" in page)
    assert in_volume(cluster, host, "cat /data/row") == "kept"
    had_dockerenv = series(release.number) >= (0, 6)
    assert (
        ".dockerenv" in cluster.docker(host, "exec", task, "ls", "-a", "/")
    ) == had_dockerenv
    assert (".dockerenv" in in_volume(cluster, host, "ls -a /")) == had_dockerenv


@since_second
def test_backup_files_of_a_release_are_restored_on_a_new_host(user, release) -> None:
    cluster = user.cluster
    deploy_two_versions(user)
    before = specs(cluster, "m1")
    user.shoal("backup", "cluster.backup")
    user.shoal("volume", "backup", "data", "volume.backup")
    cluster.sandbox("kill", "m1")
    restart_with(cluster, "w1", TODAY)
    user.shoal("restore", "cluster.backup", host="w1")
    said = user.shoal("backup", "verify", "cluster.backup", host="w1")
    assert f"Shoal {release.number}" in said
    user.shoal("volume", "restore", "data", "volume.backup", host="w1")
    check_restored(cluster, "w1", release)
    assert list(lost(before, specs(cluster, "w1"))) == []
    user.shoal("rollback", "shop", "1", host="w1")
    spec = cluster.call("w1", "/services/shop_web")["Spec"]
    assert spec["TaskTemplate"]["ContainerSpec"]["Env"] == ["RELEASE=1"]


@pytest.mark.parametrize("release", ["first"], indirect=True)
def test_copy_of_the_first_release_s_state_is_restored(user, release) -> None:
    """0.1 has no `shoal backup`, so its backup is a copy of a stopped manager's files."""
    cluster = user.cluster
    state = cluster.etcd_directory("m1").parent
    before = specs(cluster, "m1")
    names = ("etcd", "manager", "identity", "volumes")
    cluster.sandbox("stop", "m1")
    backup = subprocess.check_output(["tar", "-c", "-C", state, *names])
    cluster.sandbox("start", "m1")
    eventually(lambda: cluster.run("m1", "service", "rm", "web"), lambda r: not r.returncode)
    eventually(lambda: cluster.containers_on("m1", "web"), lambda found: not found)
    cluster.sandbox("stop", "m1")
    for name in names:
        shutil.rmtree(state / name)
    subprocess.run(["tar", "-x", "-C", state], input=backup, check=True)
    start_with(cluster, "m1", TODAY)
    # The agent has seen later state, as after a return to a snapshot.
    await_problem(cluster, "--force-new-cluster")
    user.shoal("cluster", "recover", "--force-new-cluster", "--yes")
    check_restored(cluster, "m1", release)
    assert list(lost(before, specs(cluster, "m1"))) == []


@pytest.mark.parametrize("newer", ["m1", "w1"])
def test_volume_is_backed_up_and_restored_during_a_rolling_upgrade(eighth, tmp_path, newer):
    """Then the leader changes its version, and uses the repository that the other one made."""
    tool("restic")
    with release_sandbox(eighth, 1, 1) as cluster:
        cluster.load("demo-web-1")
        user = User(cluster, tmp_path / "shop")
        (user.folder / "compose.yaml").write_text(WITH_VOLUME)
        user.shoal("deploy")
        restart_with(cluster, newer, TODAY)
        await_connected(cluster, "m1")
        user.exec("shop_web", "sh", "-c", "echo first >/data/row")
        user.shoal("backup", "schedule", "@yearly", f"--to={tmp_path}/to", "--volumes")
        first = user.shoal("app", "backups", "shop").splitlines()[1].split()[0]
        user.exec("shop_web", "sh", "-c", "echo second >/data/row")
        restart_with(cluster, "m1", eighth if newer == "m1" else TODAY)
        await_connected(cluster, "m1")
        user.shoal("app", "backup", "shop")
        user.shoal("app", "restore", "shop", "--yes", "--backup", first)
        assert user.exec("shop_web", "cat", "/data/row") == "first"
