"""The apps of each release are adopted without a restart, and then follow today's rules."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import take, upgrade_directly
from tests.upgrade.user import User
from tests.upgrade.versions import EIGHTH, SECOND, THIRD, Version, since_second, since_third

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1500)]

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
GATED = "gated"
"""A container of this release becomes healthy when the test lets it."""
_GATE = {
    "test": ["CMD-SHELL", f"[ $$CODE != {GATED} ] || [ -e /open ]"],
    "interval": "1h",
    "start_period": "1h",
    "start_interval": "1s",
}
_GATED_WEB = _SERVICE | {
    "healthcheck": _GATE,
    "deploy": {
        "replicas": 2,
        "update_config": {"order": "stop-first", "monitor": "3s", "failure_action": "rollback"},
        "rollback_config": {"parallelism": 0, "monitor": "1ms"},
    },
}


def routed_web(app: str) -> dict:
    """Return a service that gets a canary, and whose file means the same in each release."""
    update = {"monitor": "1ms", "order": "start-first", "failure_action": "rollback"}
    return {
        "image": "demo/web:1",
        "healthcheck": _GATE,
        "stop_signal": "SIGKILL",
        "x-shoal-domain": f"{app}.localhost:80",
        "deploy": {"update_config": update},
    }


class App:
    """The services `web` and `worker`, whose release is the entry `CODE`."""

    def __init__(self, user: User, name: str, web: dict | None = None) -> None:
        self._web, self._opened = web or _SERVICE, set[str]()
        self.user, self.name = User(user.cluster, user.folder / name), name
        self.cluster, self.shoal = user.cluster, self.user.shoal

    def deploy(self, web: str, worker: str, status: int = 0) -> str:
        self.write(web, worker)
        return self.shoal("deploy", status=status)

    def write(self, web: str, worker: str, condition: str = "service_started") -> None:
        values = {"DB": "${DB:-one}", "LEVEL": "${LEVEL:-info}"}
        services = {
            "web": {**self._web, "environment": {"CODE": web, **values}},
            "worker": {
                **_SERVICE,
                "environment": {"CODE": worker},
                "depends_on": {"web": {"condition": condition}},
            },
        }
        (self.user.folder / "compose.yaml").write_text(json.dumps({"services": services}))

    @contextmanager
    def client(self, *words: str) -> Iterator[subprocess.Popen]:
        """Run a command, and kill it at the end of the block."""
        variables = os.environ | {"DOCKER_HOST": self.cluster.hosts["m1"]["docker_host"]}
        command = [*self.cluster.shoal, *words]
        with subprocess.Popen(command, cwd=self.user.folder, env=variables) as process:
            try:
                yield process
            finally:
                process.kill()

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

    def states(self) -> list[str]:
        return [version["State"] for version in self.history()]

    def await_states(self, *states: str) -> None:
        eventually(self.states, list(states).__eq__, seconds=120)

    def containers(self) -> dict[str, str]:
        """Map the app's containers, with those of a canary, to their releases."""
        ids = self.cluster.docker("m1", "ps", "-q", f"--filter=name=^{self.name}_").split()
        form = "--format={{.Id}} {{.Config.Env}}"
        rows = self.cluster.run("m1", "inspect", form, *ids).stdout
        return dict(re.findall(r"^(\w+) .*CODE=([\w-]+)", rows, re.MULTILINE))

    def await_releases(self, *releases: str) -> None:
        eventually(lambda: sorted(self.containers().values()), sorted(releases).__eq__)

    def gated(self) -> list[str]:
        return [key for key, release in self.containers().items() if release == GATED]

    def open_gates(self, count: int) -> None:
        """Let tasks of the gated release become healthy, one after the other."""
        for _ in range(count):
            (waiting,) = eventually(lambda: set(self.gated()) - self._opened, bool, seconds=120)
            self.cluster.docker("m1", "exec", waiting, "touch", "/open")
            self._opened.add(waiting)

    def behind(self) -> list[str]:
        return self.cluster.call("m1", f"/shoal/v1/apps/{self.name}").get("Behind", [])


@pytest.fixture
def user(release: Version, tmp_path):
    with release_sandbox(release, 1, 0) as cluster:
        cluster.load("demo-web-1")
        yield User(cluster, tmp_path)


def await_manager(cluster: Cluster) -> None:
    eventually(lambda: cluster.call("m1", "/shoal/v1/apps"), bool, seconds=120)
    eventually(lambda: cluster.node_state("m1", "m1"), lambda state: state == "Ready")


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


@since_second
def test_apps_follow_the_rules_after_upgrade_restore_and_downgrade(user, release, eighth):
    cluster, shop, blog = user.cluster, App(user, "shop"), App(user, "blog")
    has_settings = release.commit != SECOND
    db, level = ("two", "debug") if has_settings else ("one", "info")
    make_history(shop, blog, has_settings)
    containers = cluster.containers()
    upgrade_directly(cluster)
    check_adopted(shop, blog, containers, db)
    check_rules(shop, f"{db} {level}")
    if release.commit not in (SECOND, THIRD, EIGHTH):
        return  # the other steps differ only before 0.4, whose versions have no entries

    history, containers = shop.history(), cluster.containers()
    user.shoal("backup", "cluster.backup")
    shop.shoal("env", "set", "--no-deploy", "DB=lost")
    user.shoal("restore", "--force", "cluster.backup")
    await_manager(cluster)
    assert "No changes" in shop.deploy("2", "1")
    assert (shop.history(), cluster.containers()) == (history, containers)
    check_rules(shop, f"{db} {level}")

    take(cluster, "m1", eighth, manager="m1")
    shop.shoal("env", "set", "DB=three")
    shop.deploy("6", "1")
    shop.shoal("scale", "web=2")
    shop.shoal("env", "set", f"DB=too-{BAD}", status=1)
    containers = cluster.containers()
    upgrade_directly(cluster)
    assert "No changes" in shop.shoal("deploy")
    assert cluster.containers() == containers
    shop.shoal("rollback")
    assert (shop.runs(), shop.replicas(), shop.behind()) == (f"2 three {level}", 2, [])


@since_second
def test_hotfixes_since_the_last_stored_version_can_be_returned_to(user):
    fixed, undone = App(user, "fixed"), App(user, "undone")
    for app in (fixed, undone):
        app.deploy("1", "1")
        app.update("--env-add=CODE=hotfix")
    undone.update(f"--env-add=CODE={BAD}", state="rollback_completed")
    undone.await_releases("hotfix", "1")
    containers = user.cluster.containers()
    upgrade_directly(user.cluster)

    fixed.await_states("deployed", "deployed")
    undone.await_states("deployed", "deployed", "failed")
    assert "No changes" in undone.shoal("rollback")
    assert user.cluster.containers() == containers
    for app in (fixed, undone):
        app.update(f"--env-add=CODE=also-{BAD}", state="rollback_completed")
        app.await_releases("hotfix", "1")
        app.deploy("2", "2")
        app.shoal("rollback")
        app.await_releases("hotfix", "1")
        app.shoal("rollback", app.name, "1")
        app.await_releases("1", "1")


@since_second
def test_rollouts_and_updates_go_on_after_an_upgrade(user, release):
    cluster = user.cluster
    good, bad, manual = apps = [
        App(user, name, _GATED_WEB) for name in ("good", "bad", "manual")
    ]
    for app in apps:
        app.deploy("1", "1")
    manual.update(f"--env-add=CODE={GATED}", state="updating")
    manual.await_releases("1", GATED, "1")
    for app in (good, bad):
        app.write(GATED, "2", "service_healthy")
        with app.client("deploy", "--timeout=900"):
            app.await_releases("1", GATED, "1")
    containers = cluster.containers()
    upgrade_directly(cluster)
    assert [app.states() for app in apps] == [["deployed", "unfinished"]] * 3
    assert cluster.containers() == containers

    begun = {*good.gated(), *manual.gated()}
    untouched = bad.containers().keys() - bad.gated()
    cluster.docker("m1", "kill", *bad.gated())
    good.open_gates(2)
    manual.open_gates(2)
    if release.commit == SECOND:  # its deploys ended with their requests
        eventually(lambda: cluster.update_state("m1", "good_web"), "completed".__eq__)
        good.await_releases(GATED, GATED, "1")
        good.shoal("deploy")
    for app, state in ((good, "deployed"), (manual, "deployed"), (bad, "failed")):
        app.await_states("deployed", state)
    good.await_releases(GATED, GATED, "2")
    bad.await_releases("1", "1", "1")
    assert "No changes" in good.shoal("deploy")
    assert "No changes" in bad.shoal("rollback")
    assert begun | untouched <= cluster.containers().keys()

    for app in (good, manual):
        app.shoal("rollback")
        app.await_releases("1", "1", "1")


@since_third
def test_held_canaries_are_promoted_and_aborted_after_an_upgrade(user):
    cluster, apps = user.cluster, list[App]()
    user.shoal("ingress", "on", f"--traefik={tool('traefik')}")
    for name in ("promoted", "aborted"):
        apps.append(app := App(user, name, routed_web(name)))
        app.deploy("1", "1")
        app.deploy("2", "2")
        app.write("3", "3")
        assert "shoal promote" in app.shoal("deploy", "--canary=10")
        app.await_releases("2", "3", "2")
    promoted, aborted = apps
    containers = cluster.containers()
    upgrade_directly(cluster)
    for app in apps:
        assert app.states() == ["deployed", "deployed", "held"]
        assert "shoal promote" in app.shoal("deploy", "--canary=10")
    assert cluster.containers() == containers

    old = {key for key, release in aborted.containers().items() if release == "2"}
    aborted.shoal("abort")
    aborted.await_releases("2", "2")
    assert aborted.states() == ["deployed", "deployed", "failed"]
    assert "No changes" in aborted.shoal("rollback")
    assert aborted.containers().keys() == old

    promoted.shoal("promote")
    promoted.await_releases("3", "3")
    assert promoted.states() == ["deployed"] * 3
    promoted.shoal("rollback")
    promoted.await_releases("2", "2")
    for app in apps:
        app.shoal("rollback", app.name, "1")
        app.await_releases("1", "1")


@since_third
def test_automatic_canary_and_promotion_go_on_after_an_upgrade(user):
    user.shoal("ingress", "on", f"--traefik={tool('traefik')}")
    judged, promoted = apps = [App(user, n, routed_web(n)) for n in ("judged", "promoted")]
    for app in apps:
        app.deploy("1", "1")
        app.write(GATED, "2", "service_healthy")
    with promoted.client("deploy", "--timeout=900", "--canary=10") as deploy:
        promoted.open_gates(1)
        assert deploy.wait(120) == 0
    with promoted.client("promote"), judged.client("deploy", "--timeout=900"):
        promoted.await_releases("1", GATED, GATED, "1")
        judged.await_releases("1", GATED, "1")
    containers = user.cluster.containers()
    upgrade_directly(user.cluster)
    assert user.cluster.containers() == containers

    promoted.open_gates(1)
    judged.open_gates(2)
    for app in apps:
        app.await_states("deployed", "deployed")
        app.await_releases(GATED, "2")
        app.shoal("rollback")
        app.await_releases("1", "1")
