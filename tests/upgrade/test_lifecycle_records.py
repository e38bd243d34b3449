"""What 0.6.0 has stored still decides after an upgrade.

That is a first start, a converted job, a rejected image and a doubted backup. The daemons and
the `shoal` of 0.6.0 create all of it.
"""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.host_registry import registry_on
from tests.e2e.test_image_updates import Wiki
from tests.polling import eventually
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, upgrade_directly
from tests.upgrade.user import User
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

BUSYBOX = {"image": "busybox:latest", "pull_policy": "never", "stop_signal": "KILL"}
SERVER = {
    **BUSYBOX,
    "command": ["sleep", "3600"],
    "restart": "always",
    "volumes": ["data:/data"],
    "deploy": {"update_config": {"monitor": "1ms"}},
}


@pytest.fixture
def cluster(sixth: Version, tmp_path: Path, monkeypatch) -> Iterator[Cluster]:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    with release_sandbox(sixth, 1, 0) as found:
        found.load("busybox-latest")
        yield found


@pytest.fixture
def user(cluster: Cluster, tmp_path: Path) -> User:
    return User(cluster, tmp_path / "user")


def declare(user: User, app: str, **services: object) -> tuple[str, ...]:
    """Write an app's Compose file, and return the command that deploys it."""
    file = user.folder / f"{app}.yaml"
    file.write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
    return "deploy", f"--name={app}", f"--file={file}"


def test_first_start_goes_on_and_converted_job_stays_done(cluster: Cluster, user: User) -> None:
    def failed_probes() -> int:
        return int(cluster.docker("m1", "inspect", "-f", "{{.State.Health.FailingStreak}}", db))

    seed = {**BUSYBOX, "command": ["sh", "-c", "echo ran >>/data/runs"]}
    deploy_shop = declare(user, "shop", web=SERVER, seed={**seed, "volumes": ["data:/data"]})
    user.shoal(*deploy_shop)
    mode = partial(
        cluster.docker, "m1", "service", "ls", "-fname=shop_seed", "--format={{.Mode}}"
    )
    eventually(mode, "replicated job".__eq__)

    check = {"test": "test -e /data/imported", "interval": "1s", "retries": 1}
    deploy = declare(user, "import", db={**SERVER, "healthcheck": check})
    command = (*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *deploy)
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as client:
        try:
            (db,) = eventually(partial(cluster.containers_on, "m1", "import_db"), bool)
        finally:
            client.kill()  # the leader goes on with the rollout
    eventually(failed_probes, bool)

    upgrade_directly(cluster)
    failed_before = failed_probes()
    eventually(failed_probes, lambda failed: failed >= failed_before + 3)
    assert "No changes" in user.shoal(*deploy_shop)
    assert mode() == "replicated job"
    assert user.exec("shop_web", "cat", "/data/runs") == "ran"

    cluster.docker("m1", "exec", db, "touch", "/data/imported")
    history = partial(cluster.call, "m1", "/../shoal/v1/apps/import/history")
    eventually(history, lambda versions: [v["State"] for v in versions] == ["deployed"])
    assert container_of(cluster, "m1", "import_db") == db
    check_no_daemon_failed(cluster)


def test_rejected_image_is_not_deployed_again(cluster: Cluster, user: User, tmp_path) -> None:
    cluster.docker("m1", "create", "--name=base", "busybox:latest")
    with registry_on(cluster, "m1", tmp_path, needs_login=True) as registry:
        wiki = Wiki(cluster, registry, user.folder)
        wiki.publish("one")
        deploy = declare(
            user, "wiki", web={**SERVER, "image": wiki.image, "pull_policy": "always"}
        )
        user.shoal(*deploy)
        wiki.publish("rejected")
        user.shoal(*deploy)
        assert wiki.release() == "rejected"
        user.shoal("rollback", "wiki")

        upgrade_directly(cluster)
        user.shoal(*deploy)
        assert wiki.release() == "one"
        wiki.publish("fixed")
        user.shoal(*deploy)
        assert wiki.release() == "fixed"
    check_no_daemon_failed(cluster)


def test_doubted_backup_keeps_its_mark(cluster: Cluster, user: User, tmp_path: Path) -> None:
    def marks() -> list[bool]:
        lines = user.shoal("app", "backups", "shop").splitlines()
        return ["may be damaged" in line for line in lines if "(files" in line]

    tool("restic")
    user.shoal(*declare(user, "shop", db=SERVER))
    user.shoal("backup", "schedule", "@yearly", f"--to={tmp_path}/backups", "--volumes")
    user.exec("shop_db", "sh", "-c", "echo good >/data/row")
    user.shoal("app", "backup", "shop")
    user.exec("shop_db", "sh", "-c", "echo doubted >/data/row")
    without_database = "--label-add=shoal.backup.dump=postgres"
    cluster.docker("m1", "service", "update", "-d", without_database, "shop_db")
    user.shoal("app", "backup", "shop", status=1)
    newest, *earlier = marks()
    assert (newest, set(earlier)) == (True, {False})

    upgrade_directly(cluster)
    assert marks() == [newest, *earlier]
    user.exec("shop_db", "rm", "/data/row")
    restore = ("app", "restore", "shop", "--yes", "--no-backup")
    user.shoal(*restore, status=1)
    doubted = user.shoal("app", "backups", "shop").splitlines()[1].split()[0]
    said = user.shoal(*restore, "--backup", doubted)
    assert "Its last good backup is of" in " ".join(said.split())
    assert user.exec("shop_db", "cat", "/data/row") == "doubted"
    check_no_daemon_failed(cluster)
