"""Image updates of an app that an earlier release has deployed."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, build_images
from tests.e2e.test_image_updates import running_wiki
from tests.polling import eventually
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.release, pytest.mark.timeout(600)]


def restart_with_new_version(node: Cluster) -> None:
    node.shoal = (str(TODAY.shoal),)
    node.sandbox("stop", "m1")
    node.sandbox("start", "m1")
    eventually(
        lambda: node.call("m1", "/nodes"),
        lambda nodes: nodes and nodes[0]["Status"]["State"] == "ready",
    )
    # The store says "ready" also before the new agent has reported its capabilities.
    dry_run = (*node.shoal, "-H", node.hosts["m1"]["docker_host"], "update", "--dry-run")
    eventually(
        lambda: subprocess.run([*dry_run, "wiki"], capture_output=True, check=False),
        lambda done: b"upgrade m1" not in done.stderr,
    )


@pytest.mark.parametrize("release", ["second", "third", "fourth"], indirect=True)
def test_update_moves_only_the_followed_tag_of_an_old_app(
    release: Version, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    build_images()
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    node = Cluster(f"ou{os.getpid() % 100000}")
    node.shoal = (str(release.shoal),)
    with running_wiki(node, tmp_path) as wiki:
        digest = wiki.publish("one")
        wiki.write(web=wiki.image, exact=f"{wiki.image}@{digest}", own=f"{wiki.registry}/own:1")
        project = json.loads(wiki.file.read_text())
        project["services"]["own"]["build"] = {
            "dockerfile_inline": "FROM busybox\nENV RELEASE=own"
        }
        wiki.file.write_text(json.dumps(project))
        wiki.shoal(f"deploy -f {wiki.file} --name wiki")
        containers = node.containers()
        node.shoal = (str(TODAY.shoal),)
        for command in (
            "outdated",
            "update wiki",
            "forward wiki/web 0:80",
            "rollback wiki --with-data --yes",
            f"deploy -f {wiki.file} --name wiki --upgrade-data",
        ):
            assert "needs Shoal 0.5" in wiki.shoal(command, status=1)
        restart_with_new_version(node)

        assert "wiki is up to date in web" in wiki.shoal("update wiki")
        assert node.containers() == containers
        assert wiki.publish("two") in wiki.shoal("outdated wiki --json")
        assert "service own keeps its image: a deploy builds it" in wiki.shoal("update wiki")
        assert (wiki.release(), wiki.release("exact")) == ("two", "one")
        wiki.shoal("rollback wiki")
        assert wiki.release() == "one"


def test_image_that_was_rolled_back_before_the_upgrade_stays_rejected(
    fifth: Version, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    build_images()
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    node = Cluster(f"or{os.getpid() % 100000}")
    node.shoal = (str(fifth.shoal),)
    with running_wiki(node, tmp_path) as wiki:
        wiki.publish("one")
        wiki.write(web=wiki.image)
        deploy = f"deploy -f {wiki.file} --name wiki"
        wiki.shoal(deploy)
        wiki.publish("two")
        wiki.shoal("update wiki")
        assert wiki.release() == "two"
        wiki.shoal("rollback wiki")
        restart_with_new_version(node)

        for client in (fifth, TODAY):
            node.shoal = (str(client.shoal),)
            assert "service web keeps the running image" in wiki.shoal(deploy)
            assert wiki.release() == "one"
        wiki.shoal("update wiki/web")
        assert wiki.release() == "two"
