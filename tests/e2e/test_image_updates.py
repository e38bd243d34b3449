"""`shoal update` and its schedule, with Debian's registry."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest

from shoal.common.clock import SystemClock
from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.host_registry import LOGIN, registry_on
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]


class Wiki:
    """An app whose image has its release in a variable. The release `bad` exits."""

    def __init__(self, node: Cluster, registry: str, folder: Path) -> None:
        self.node, self.registry, self.file = node, registry, folder / "compose.yaml"
        self.image = f"{registry}/wiki:1"

    def docker(self, *words: str, stdin: str = "") -> str:
        return self.node.docker("m1", *words, stdin=stdin)

    def shoal(self, words: str, status: int = 0) -> str:
        return shoal(self.node, "m1", *words.split(), status=status)

    def publish(self, release: str) -> str:
        """Move the tag, and return its digest. The node keeps no copy."""
        self.docker("commit", "-c", f"ENV RELEASE={release}", "base", self.image)
        self.docker("login", self.registry, "-u", LOGIN[0], "--password-stdin", stdin=LOGIN[1])
        pushed = self.docker("push", self.image)
        self.docker("rmi", self.image)
        return pushed.partition("digest: ")[2].split()[0]

    def write(self, **images: str) -> None:
        common = {
            "command": ["sh", "-c", "[ $$RELEASE != bad ] && exec sleep 3600"],
            "init": True,
            "deploy": {"update_config": {"monitor": "2s", "failure_action": "rollback"}},
        }
        services = {key: {"image": image, **common} for key, image in images.items()}
        self.file.write_text(json.dumps({"version": "3.8", "services": services}))

    def release(self, key: str = "web") -> str:
        container = container_of(self.node, "m1", f"wiki_{key}")
        return self.docker("exec", container, "sh", "-c", "echo $RELEASE")

    def schedule(self) -> None:
        due = SystemClock().now() + timedelta(minutes=1, seconds=5)
        label = f"shoal.update.schedule={due.minute} * * * *"
        self.docker("service", "update", "-d", "--label-add", label, "wiki_web")

    def await_scheduled_update(self, state: str) -> None:
        eventually(
            lambda: self.node.call("m1", "/../shoal/v1/apps/wiki/history")[-1],
            lambda last: (last["Source"], last["State"]) == ("scheduled update", state),
            150,
        )


@pytest.fixture
def wiki(images: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Wiki]:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    with running_wiki(Cluster(f"iu{os.getpid() % 100000}"), tmp_path) as found:
        yield found


@contextmanager
def running_wiki(node: Cluster, tmp_path: Path) -> Iterator[Wiki]:
    try:
        node.up(1, 0)
        node.load("busybox-latest")
        node.docker("m1", "create", "--name=base", "busybox:latest")
        with registry_on(node, "m1", tmp_path, needs_login=True) as registry:
            yield Wiki(node, registry, tmp_path)
    finally:
        node.sandbox("down")


def test_moved_tag_is_updated_without_the_project_and_the_login(wiki: Wiki) -> None:
    wiki.publish("one")
    wiki.write(web=wiki.image)
    wiki.shoal(f"deploy -f {wiki.file} --name wiki")
    wiki.file.unlink()
    digest = wiki.publish("two")
    wiki.docker("logout", wiki.registry)
    assert digest[:19] in wiki.shoal("update wiki --dry-run")
    assert wiki.release() == "one"
    assert '"succeeded"' in wiki.shoal("update wiki/web --json")
    assert wiki.release() == "two"
    assert "wiki is up to date" in wiki.shoal("update wiki")


@pytest.mark.slow
def test_moved_tag_is_updated_on_a_schedule(wiki: Wiki) -> None:
    wiki.publish("one")
    wiki.write(web=wiki.image)
    wiki.shoal(f"deploy -f {wiki.file} --name wiki")
    wiki.publish("two")
    wiki.schedule()
    wiki.await_scheduled_update("deployed")
    assert wiki.release() == "two"
    assert "wiki is up to date" in wiki.shoal("update wiki")


@pytest.mark.slow
def test_stack_keeps_its_digest_and_stopped_service_and_survives_a_bad_image(
    wiki: Wiki,
) -> None:
    digest = wiki.publish("one")
    wiki.write(web=wiki.image, exact=f"{wiki.image}@{digest}", idle=wiki.image)
    wiki.docker("stack", "deploy", "--with-registry-auth", "-c", str(wiki.file), "wiki")
    wiki.node.await_running("m1", "wiki_web", 1)
    wiki.shoal("app stop wiki/idle")
    wiki.publish("two")
    wiki.shoal("update wiki --no-backup")
    assert "it is stopped" in wiki.shoal("update wiki/idle", 1)
    wiki.shoal("app start wiki")
    assert [wiki.release(key) for key in ("web", "exact", "idle")] == ["two", "one", "one"]

    wiki.publish("bad")
    wiki.schedule()
    wiki.await_scheduled_update("failed")
    eventually(
        lambda: [
            problem["Title"]
            for problem in wiki.node.call("m1", "/../shoal/v1/problems")
            if problem["Services"]
        ],
        lambda titles: titles == ["The scheduled update of wiki has failed"],
    )
    assert wiki.release() == "two"


@pytest.mark.slow
def test_pulled_images_go_with_their_app_unless_a_user_has_them(wiki: Wiki) -> None:
    def present() -> set[str]:
        images = wiki.node.call("m1", "/images/json")
        return {name.partition("@")[2] for one in images for name in one["RepoDigests"] or ()}

    def deploy(release: str, app: str) -> str:
        digest = wiki.publish(release)
        wiki.shoal(f"deploy -f {wiki.file} --name {app}")
        return digest

    wiki.write(web=wiki.image)
    previous, current = deploy("one", "wiki"), deploy("two", "wiki")
    unneeded, users = deploy("three", "trial"), deploy("four", "trial")
    wiki.docker("pull", f"{wiki.image}@{users}")
    assert unneeded in present()
    wiki.shoal("app rm trial --yes")
    eventually(present, lambda digests: unneeded not in digests, 150, pause=5)
    assert {previous, current, users} <= present()


@pytest.mark.slow
def test_deploy_keeps_out_an_image_that_was_rolled_back(wiki: Wiki) -> None:
    deploy = f"deploy -f {wiki.file} --name wiki"
    wiki.publish("one")
    wiki.write(web=wiki.image)
    wiki.shoal(deploy)
    wiki.publish("two")
    wiki.shoal("update wiki")
    wiki.docker("service", "rollback", "wiki_web")
    assert "rolled back before" in wiki.shoal("outdated wiki")
    wiki.write(web=wiki.image, worker=wiki.image)
    for flag in ("--dry-run", "--json"):
        assert "`shoal update wiki/web wiki/worker`" in wiki.shoal(f"{deploy} {flag}")
    assert (wiki.release(), wiki.release("worker")) == ("one", "one")
    wiki.shoal("update wiki/web wiki/worker")
    assert (wiki.release(), wiki.release("worker")) == ("two", "two")
