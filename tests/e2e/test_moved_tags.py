"""Deploys of an app with data after pushes to a public and a private registry."""

import json
from pathlib import Path

import pytest

from tests.e2e import test_image_updates
from tests.e2e.cluster import container_of
from tests.e2e.host_registry import registry_on
from tests.e2e.test_image_updates import Wiki

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

wiki = test_image_updates.wiki


def test_only_own_and_requested_images_follow_their_tags(wiki: Wiki, tmp_path: Path) -> None:
    def deploy(flags: str = "", status: int = 0, **of_auth: str) -> str:
        wiki.write(web=wiki.image, db=db.image, auth=auth.image)
        project = json.loads(wiki.file.read_text()) | {"volumes": {"data": {}}}
        project["services"]["db"]["volumes"] = ["data:/data"]
        project["services"]["auth"] |= of_auth
        wiki.file.write_text(json.dumps(project))
        return wiki.shoal(f"deploy -f {wiki.file} --name wiki {flags}", status)

    def releases() -> list[str]:
        return [wiki.release(key) for key in ("web", "db", "auth")]

    (folder := tmp_path / "public").mkdir()
    with registry_on(wiki.node, "m1", folder, port=5001) as public:
        db, auth = (Wiki(wiki.node, public, folder) for _ in range(2))
        auth.image = f"{public}/auth:latest"
        for image in (wiki, db, auth):
            image.publish("one")
        deploy()
        database = container_of(wiki.node, "m1", "wiki_db")

        for image in (wiki, db, auth):
            image.publish("two")
        assert f"{auth.image} has moved" in deploy()
        assert releases() == ["two", "one", "one"]
        assert "--pull" in deploy("--yes", status=1)
        deploy(pull_policy="always")
        assert releases() == ["two", "one", "two"]
        assert container_of(wiki.node, "m1", "wiki_db") == database

        wiki.shoal("app rm wiki --yes")
        assert f"{db.image} has moved" in deploy(status=1)
        deploy("--pull")
        assert releases() == ["two", "two", "two"]

        auth.docker("commit", "-c", "ENV RELEASE=local", "base", auth.image)
        deploy()
        assert releases() == ["two", "two", "local"]
    assert f"cannot tell whether {db.image} has a new image" in deploy(status=1)
