"""Image updates of an app that an earlier release has deployed."""

import json
import os
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, build_images
from tests.e2e.test_image_updates import running_wiki
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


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
        upgrade_directly(node)

        assert "wiki is up to date in web" in wiki.shoal("update wiki")
        assert node.containers() == containers
        assert wiki.publish("two") in wiki.shoal("outdated wiki --json")
        assert "service own keeps its image: a deploy builds it" in wiki.shoal("update wiki")
        assert (wiki.release(), wiki.release("exact")) == ("two", "one")
        wiki.shoal("rollback wiki")
        assert wiki.release() == "one"


def test_image_that_was_rolled_back_before_the_upgrade_stays_rejected(
    fifth: Version, eighth: Version, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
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
        upgrade_directly(node)

        for client in (eighth, TODAY):
            node.shoal = (str(client.shoal),)
            assert "service web keeps the running image" in wiki.shoal(deploy)
            assert wiki.release() == "one"
        wiki.shoal("update wiki/web")
        assert wiki.release() == "two"
