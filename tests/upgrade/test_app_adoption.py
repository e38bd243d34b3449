"""The apps of 0.2.0 and 0.3.0 are adopted without a restart, and then follow today's rules."""

import json
import os

import pytest

from tests.e2e.cluster import Cluster, build_images, eventually
from tests.upgrade.user import User
from tests.upgrade.versions import THIRD, TODAY, Version

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1500)]

BAD = "bad"
"""A container exits if this is its release, or the value of `DB`."""
_SERVICE = {
    "image": "demo/web:1",
    "entrypoint": ["sh", "-c", f"case $$CODE$$DB in *{BAD}*) exit 1;; esac; exec sleep 9999"],
    "healthcheck": {"disable": True},
    "stop_signal": "SIGKILL",
    "deploy": {
        "update_config": {"parallelism": 0, "monitor": "3s", "failure_action": "rollback"},
        "rollback_config": {"parallelism": 0, "monitor": "1ms"},
    },
}


class App:
    """The services `web` and `worker`, whose release is the entry `CODE`."""

    def __init__(self, user: User, name: str) -> None:
        self.user, self.name = User(user.cluster, user.folder / name), name
        self.cluster, self.shoal = user.cluster, self.user.shoal

    def deploy(self, web: str, worker: str, status: int = 0) -> str:
        values = {"DB": "${DB:-one}", "LEVEL": "${LEVEL:-info}"}
        services = {
            "web": {**_SERVICE, "environment": {"CODE": web, **values}},
            "worker": {**_SERVICE, "environment": {"CODE": worker}, "depends_on": ["web"]},
        }
        (self.user.folder / "compose.yaml").write_text(json.dumps({"services": services}))
        return self.shoal("deploy", status=status)

    def update(self, *flags: str, state: str = "completed") -> None:
        name = f"{self.name}_web"
        self.cluster.docker("m1", "service", "update", "-d", *flags, name)
        eventually(lambda: self.cluster.update_state("m1", name), lambda found: found == state)

    def runs(self, service: str = "web") -> str:
        return self.user.exec(f"{self.name}_{service}", "sh", "-c", "echo $CODE $DB $LEVEL")

    def replicas(self) -> int:
        return self.cluster.running("m1", f"{self.name}_web")

    def history(self) -> list[dict]:
        return self.cluster.call("m1", f"/shoal/v1/apps/{self.name}/history")

    def behind(self) -> list[str]:
        return self.cluster.call("m1", f"/shoal/v1/apps/{self.name}").get("Behind", [])


@pytest.fixture
def user(release: Version, tmp_path):
    build_images()
    cluster = Cluster(f"a{os.getpid() % 100000}")
    cluster.shoal = (str(release.shoal),)
    try:
        cluster.up(1, 0)
        cluster.load("demo-web-1")
        yield User(cluster, tmp_path)
    finally:
        cluster.sandbox("down")


def await_manager(cluster: Cluster) -> None:
    eventually(lambda: cluster.call("m1", "/shoal/v1/apps"), bool, seconds=120)
    eventually(lambda: cluster.node_state("m1", "m1"), lambda state: state == "Ready")


def install(cluster: Cluster, version: Version) -> None:
    cluster.sandbox("stop", "m1")
    cluster.shoal = (str(version.shoal),)
    cluster.sandbox("start", "m1")
    await_manager(cluster)


def make_history(shop: App, blog: App, has_settings: bool) -> None:
    """Leave `shop` partly updated, and `blog` as its file says."""
    blog.deploy("1", "1")
    blog.update("--env-add=CODE=hotfix")
    blog.deploy("2", "1")
    blog.update("--force")
    shop.deploy("1", "1")
    shop.deploy("2", "1")
    if has_settings:
        shop.shoal("env", "set", "DB=two")
    shop.update(f"--env-add=CODE={BAD}", "--update-failure-action=pause", state="paused")
    shop.deploy("3", "1")
    if has_settings:
        shop.shoal("scale", "web=2")
    else:
        shop.cluster.docker("m1", "service", "scale", "shop_web=2")
    shop.deploy("4", BAD, status=1)
    if has_settings:
        shop.shoal("app", "restart")
        shop.shoal("env", "set", f"DB={BAD}", status=1)
        shop.shoal("env", "set", "--no-deploy", "LEVEL=debug")
    else:
        shop.update("--force")


def check_adopted(shop: App, blog: App, containers: dict[str, str], db: str) -> None:
    assert "No changes" in blog.shoal("deploy")
    assert (shop.behind(), blog.behind()) == (["worker"], [])
    assert "partly updated (behind: worker)" in shop.shoal("history")
    assert shop.cluster.containers() == containers
    blog.shoal("rollback")
    assert blog.runs() == "hotfix one info"
    blog.shoal("rollback", "blog", "1")
    assert blog.runs() == "1 one info"

    shop.shoal("rollback")
    assert (shop.runs(), shop.replicas(), shop.behind()) == (f"3 {db} info", 2, [])
    shop.shoal("rollback")
    assert shop.runs() == f"2 {db} info"


def check_rules(shop: App, values: str) -> None:
    """`shop` runs release 2. A deploy is to give it `values`."""
    runs, versions = shop.runs(), len(shop.history())
    shop.shoal("scale", "web=1")
    eventually(
        lambda: shop.cluster.containers_of(f"{shop.name}_web"), lambda left: len(left) == 1
    )
    assert (shop.runs(), shop.replicas(), len(shop.history())) == (runs, 1, versions)

    shop.update(f"--env-add=CODE={BAD}", "--update-failure-action=pause", state="paused")
    shop.deploy(f"also-{BAD}", "1", status=1)
    assert shop.history()[-1]["State"] == "failed"
    assert "No changes" in shop.shoal("rollback")
    assert shop.runs() == runs

    shop.deploy("5", "1")
    assert shop.runs() == f"5 {values}"
    assert shop.history()[-1]["Version"] > 10
    shop.shoal("rollback", "shop", "1")
    assert shop.runs() == f"1 {values}"
    shop.shoal("rollback", "shop", "2")


@pytest.mark.parametrize("release", ["second", "third"], indirect=True)
def test_apps_follow_the_rules_after_upgrade_restore_and_downgrade(
    user, release, third, fourth
):
    cluster, shop, blog = user.cluster, App(user, "shop"), App(user, "blog")
    has_settings = release.commit == THIRD
    db, level = ("two", "debug") if has_settings else ("one", "info")
    make_history(shop, blog, has_settings)
    containers = cluster.containers()
    install(cluster, TODAY)
    check_adopted(shop, blog, containers, db)
    check_rules(shop, f"{db} {level}")

    history, containers = shop.history(), cluster.containers()
    user.shoal("backup", "cluster.backup")
    shop.shoal("env", "set", "--no-deploy", "DB=lost")
    user.shoal("restore", "--force", "cluster.backup")
    await_manager(cluster)
    assert "No changes" in shop.deploy("2", "1")
    assert (shop.history(), cluster.containers()) == (history, containers)
    check_rules(shop, f"{db} {level}")

    install(cluster, fourth)
    install(cluster, third)
    shop.shoal("env", "set", "DB=three")
    shop.deploy("6", "1")
    shop.shoal("scale", "web=2")
    shop.shoal("env", "set", f"DB=too-{BAD}", status=1)
    containers = cluster.containers()
    install(cluster, TODAY)
    assert "No changes" in shop.shoal("deploy")
    assert cluster.containers() == containers
    shop.shoal("rollback")
    assert (shop.runs(), shop.replicas(), shop.behind()) == (f"2 three {level}", 2, [])
