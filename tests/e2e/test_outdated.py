"""`shoal outdated` with Debian's registry."""

import json
import time

import pytest

from tests.e2e.host_registry import LOGIN, registry_on
from tests.e2e.limited_user import User
from tests.e2e.published_apps import REGISTRY, published_apps
from tests.polling import eventually
from tests.servers.http_receiver import http_receiver

pytestmark = [
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("images"),
]


def test_moved_tag_and_newer_versions_are_reported_without_a_pull(tmp_path):
    with published_apps(tmp_path) as apps:
        apps.publish("demo/web:1", "web:1.4-alpine", "db:latest")
        images = {"web": f"{REGISTRY}/web:1.4-alpine", "db": f"{REGISTRY}/db"}
        apps.cluster.docker("m1", "tag", "demo/web:1", f"{REGISTRY}/own:1")
        apps.deploy("wiki", **images, own=f"{REGISTRY}/own:1")
        apps.publish("demo/web:2", "web:1.4-alpine", "web:1.5-alpine", "web:2.0-alpine")
        apps.new_requests()
        assert apps.outdated("--last", status=1)["wiki/web"]["State"] == "unknown"
        rows = [" ".join(line.split()) for line in apps.shoal("outdated").splitlines()]
        assert f"wiki/web {images['web']} outdated new digest, 1.5-alpine, 2.0-alpine" in rows
        assert "1 outdated, 1 up to date, 1 skipped." in rows
        assert apps.new_requests() == {"HEAD manifests": 2, "GET tags": 1}
        assert "--no-cache" in apps.shoal("outdated")
        assert apps.new_requests() == {"HEAD manifests": 2}
        apps.deploy("wiki", **images)
        web = apps.outdated("wiki", "--last")["wiki/web"]
        assert (web["TagMoved"], web["NewestInMajor"]) == (False, "1.5-alpine")
        apps.publish("demo/web:2", "web:1.6", "web:14.3-alpine")
        available = "1.5-alpine, 2.0-alpine, 14.3-alpine, 1.6 (another variant)"
        assert available in apps.shoal("outdated", "--no-cache")


@pytest.mark.slow
def test_stored_login_serves_only_its_own_service(tmp_path, tmp_path_factory, monkeypatch):
    home = tmp_path_factory.mktemp
    monkeypatch.setenv("DOCKER_CONFIG", str(home("docker")))
    with published_apps(tmp_path) as apps:
        cluster = apps.cluster
        with registry_on(
            cluster, "m1", home("private"), port=5001, needs_login=True
        ) as private:
            cluster.docker("m1", "login", "-u", LOGIN[0], "-p", LOGIN[1], private)
            for image in (f"{private}/web:1.1", f"{private}/web:1.0"):
                cluster.docker("m1", "tag", "demo/web:1", image)
                cluster.docker("m1", "push", image)
            apps.deploy("shop", web=image)
            cluster.docker("m1", "logout", private)
            apps.deploy("blog", web=image)
            found = apps.outdated(status=1)
            assert (found["shop/web"]["Newest"], found["blog/web"]["Newest"]) == ("1.1", "")
            assert "without a login" in found["blog/web"]["Error"]
            user = User(
                cluster, apps.shoal("token", "create", "--app", "blog").strip(), home("user")
            )
            eventually(lambda: user.shoal("ps").returncode == 0, bool)
            for flags in ((), ("--last",)):
                (own,) = json.loads(user.shoal("outdated", "--json", *flags).stdout)["Images"]
                assert (own["App"], own["State"]) == ("blog", "unknown")
                assert "not one of your apps" in user.shoal("outdated", "shop", *flags).stderr
            assert user.shoal("outdated", "--daily").returncode == 1
        down = apps.outdated("shop", status=1)["shop/web"]
        assert down["State"] == "unknown"
        assert "cannot be reached" in down["Error"]


@pytest.mark.slow
def test_new_leader_repeats_neither_the_daily_check_nor_its_summary(tmp_path):
    with (
        published_apps(tmp_path, managers=3) as apps,
        http_receiver(apps.cluster.machine_address) as receiver,
    ):
        apps.publish("demo/web:1", "web:1.0", "web:1.1")
        for app in ("shop", "blog"):
            apps.deploy(app, web=f"{REGISTRY}/web:1.0")
        apps.shoal("alerts", "add", "webhook", receiver.url)
        apps.new_requests()
        apps.shoal("outdated", "--daily")
        (summary,) = eventually(lambda: receiver.alerts("outdated-images"), bool)
        assert f"shop/web ({REGISTRY}/web:1.0): 1.1" in summary["text"]
        apps.shoal("outdated", "--daily", "on")
        leader = apps.cluster.leader("m1")
        other = "m2" if leader == "m1" else "m1"
        apps.cluster.sandbox("kill", leader)
        eventually(lambda: apps.cluster.leader(other), lambda name: name != leader)
        time.sleep(10)  # three rounds of the alerts
        assert receiver.alerts("outdated-images") == [summary]
        assert apps.new_requests() == {"HEAD manifests": 1, "GET tags": 1}
        assert apps.outdated(host=other)["blog/web"]["Newest"] == "1.1"
        assert not json.loads(apps.shoal("outdated", "--daily=off", "--json", host=other))[
            "Daily"
        ]
