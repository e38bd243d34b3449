"""What 0.5.0 added still works after an upgrade.

That is a scheduled update, a backup from before an update, a git grant and a redirect. The
daemons and the `shoal` of 0.5.0 create all of it.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest

from shoal.common.clock import SystemClock
from tests.e2e.cluster import Cluster
from tests.e2e.git_app import GitApp, project
from tests.e2e.host_registry import registry_on
from tests.e2e.test_image_updates import Wiki
from tests.polling import eventually
from tests.servers.git_server import git_server
from tests.tools import tool
from tests.upgrade.difference import lost
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, upgrade_directly
from tests.upgrade.user import User
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

REDIRECT = "301 https://shop.test/cart?item=1"
TIME_TO_STOP = timedelta(seconds=20)
"""The release has this long to store a schedule and stop, before the update is due."""


@pytest.fixture
def cluster(fifth: Version, tmp_path: Path, monkeypatch) -> Iterator[Cluster]:
    tool("restic")
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    with release_sandbox(fifth, 1, 0) as found:
        found.load("busybox-latest")
        yield found


@pytest.fixture
def user(cluster: Cluster, tmp_path: Path) -> User:
    return User(cluster, tmp_path / "user")


@pytest.fixture
def wiki(cluster: Cluster, user: User, tmp_path: Path) -> Iterator[Wiki]:
    """An app that was updated once. Only the backup from before that update has its old row."""
    cluster.docker("m1", "create", "--name=base", "busybox:latest")
    with registry_on(cluster, "m1", tmp_path, needs_login=True) as registry:
        app = Wiki(cluster, registry, user.folder)
        app.publish("one")
        app.write(web=app.image)
        document = json.loads(app.file.read_text()) | {"volumes": {"data": {}}}
        document["services"]["web"]["volumes"] = ["data:/data"]
        app.file.write_text(json.dumps(document))
        user.shoal("deploy", "--name=wiki")
        user.shoal("backup", "schedule", "@yearly", f"--to={tmp_path}/backups", "--volumes")
        user.exec("wiki_web", "sh", "-c", "echo before-update >/data/row")
        app.publish("two")
        user.shoal("update", "wiki")
        user.exec("wiki_web", "sh", "-c", "echo after-update >/data/row")
        yield app


@pytest.fixture
def shop(cluster: Cluster, user: User) -> Iterator[GitApp]:
    """An app from git, with a redirect and a read-only grant of the user's folder."""
    (user.folder / "note").write_text("granted")
    user.shoal("ingress", "on", f"--traefik={tool('traefik')}")
    with git_server(cluster.machine_address) as server:
        app = GitApp(cluster, server, "shop")
        app.repository.push(shop_files("one", f"{user.folder}:/host:ro"))
        add = ("git", "add", "shop", app.repository.https_url, f"--ca={server.ca}")
        user.shoal(*add, "--token-stdin", stdin=server.token, status=1)  # it needs the grant
        user.shoal("git", "grant", "shop", f"--host-path={user.folder}:ro")
        user.shoal("git", "sync", "shop")
        (app.path / "ingress.pem").write_text(user.shoal("ingress", "ca"))  # by 0.5's `shoal`
        await_site(app, "one")
        yield app


def shop_files(page: str, mount: str) -> dict[str, str]:
    domains = {"x-shoal-domain": "shop.test", "x-shoal-redirect-from": "www.shop.test"}
    return project(page, volumes=[mount], **domains)


def await_site(shop: GitApp, page: str) -> None:
    """Wait until the domain serves this page, and the `www` domain redirects to it."""
    eventually(shop.page, page.__eq__)
    curl = ["curl", "-s", "-m30", "--noproxy", "*", "--cacert", shop.path / "ingress.pem"]
    curl += ["--resolve", f"*:443:{shop.cluster.hosts['m1']['address']}", "-o", "/dev/null"]
    curl += ["-w", "%{http_code} %{redirect_url}", "https://www.shop.test/cart?item=1"]
    request = partial(subprocess.run, curl, capture_output=True, text=True, check=False)
    eventually(request, lambda done: done.stdout == REDIRECT)


def upgrade_while_update_is_due(wiki: Wiki) -> None:
    """Only the release's record tells the new manager that it has missed a scheduled run."""
    cluster, clock = wiki.node, SystemClock()
    due = clock.now().replace(microsecond=0) + TIME_TO_STOP
    label = f"shoal.update.schedule={due.second} {due.minute} * * * *"
    wiki.docker("service", "update", "-d", "--label-add", label, "wiki_web")
    records = (cluster.etcd_directory("m1"), "get", "--prefix", "shoal/app-updates/")
    eventually(partial(cluster.etcdctl, *records), lambda stored: "wiki_web" in stored)
    assert wiki.release() == "two"
    cluster.sandbox("stop", "m1")
    assert clock.now() < due, "the release stopped too late, and may have begun the update"
    time.sleep((due - clock.now()).total_seconds())
    upgrade_directly(cluster)


def test_scheduled_update_runs_and_earlier_backup_is_restored_after_the_upgrade(
    cluster: Cluster, user: User, wiki: Wiki
) -> None:
    wiki.publish("three")
    wiki.docker("logout", wiki.registry)  # the update must use the login in the store
    upgrade_while_update_is_due(wiki)

    wiki.await_scheduled_update("deployed")
    assert wiki.release() == "three"
    assert user.exec("wiki_web", "cat", "/data/row") == "after-update"

    user.shoal("rollback", "wiki", "1", "--with-data", "--yes")
    assert wiki.release() == "one"
    assert user.exec("wiki_web", "cat", "/data/row") == "before-update"
    check_no_daemon_failed(cluster)


def test_git_grant_and_redirect_work_after_the_upgrade(
    cluster: Cluster, user: User, shop: GitApp
) -> None:
    grants, containers = shop.get("git/grants"), cluster.containers()
    assert str(user.folder) in json.dumps(grants)
    upgrade_directly(cluster)
    await_site(shop, "one")
    # 0.6 corrects the description.
    grants["Grants"][0]["Effect"] += ", and send commands to any socket there (even with :ro)"
    assert list(lost(grants, shop.get("git/grants"))) == []
    assert cluster.containers() == containers

    pushed = shop.push(shop_files("two", f"{user.folder}:/host:ro"))
    assert pushed["State"] == "deployed", pushed
    await_site(shop, "two")
    assert user.exec("shop_web", "cat", "/host/note") == "granted"

    refused = shop.push(shop_files("three", f"{user.folder}:/host:rw"))
    assert refused["State"] == "failed", refused
    assert "shoal git grant" in user.shoal("git", "logs", "shop")
    await_site(shop, "two")
    check_no_daemon_failed(cluster)
