"""Deploys from git outlast the leader, the git server and the cluster itself."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.git_app import DOCKERFILE, GitApp, new_cluster, project
from tests.polling import eventually
from tests.servers.git_server import GitServer

pytestmark = [
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(600),
]


@pytest.fixture
def site(images: None, request: pytest.FixtureRequest) -> Iterator[tuple[Cluster, GitServer]]:
    with new_cluster(getattr(request, "param", 1)) as found:
        yield found


@pytest.mark.parametrize("site", [3], indirect=True)
def test_commit_becomes_one_release_although_the_leader_is_killed(site) -> None:
    shop = GitApp(*site, "shop")
    cluster, commits = shop.cluster, [shop.repository.push(project("one"))]
    shop.add()
    for step in ("RUN sleep", "Service web"):
        leader = cluster.leader(shop.host)
        shop.host = next(host for host in cluster.hosts if host != leader)
        files = {"index.html": step, "Dockerfile": f"{DOCKERFILE}RUN sleep 3\n"}
        commits.append(shop.repository.push(files))
        with shop.start("git", "sync", "shop") as client:
            try:
                assert any(step in line for line in client.stdout)
                cluster.sandbox("kill", leader)
                output = client.stdout.read()
                assert client.wait() == 0, output
            finally:
                client.kill()
        assert shop.page() == step
        assert shop.versions() == [(commit, "deployed") for commit in commits]
        cluster.sandbox("start", leader)
        eventually(partial(cluster.node_state, leader, leader), lambda state: state == "Ready")
    assert cluster.call(shop.host, "/shoal/v1/access/tokens") == []


def test_lost_git_server_removes_nothing_and_restored_source_is_paused(
    site, tmp_path: Path
) -> None:
    shop = GitApp(*site, "shop")
    shop.repository.push(project("one"))
    shop.add("--review=feature/*", "--review-domain=review.test")
    (url,) = shop.push({"index.html": "cart"}, "feature/cart")["Urls"]

    shop.server.stop()
    shop.sync(status=1)
    assert "failed" in shop.shoal("git", "ls")
    assert (shop.page(), shop.page(url)) == ("one", "cart")
    shop.server.start()
    shop.sync()

    shoal(shop.cluster, "m1", "backup", str(tmp_path / "backup"))
    shoal(shop.cluster, "m1", "restore", "--force", str(tmp_path / "backup"))
    shop.repository.push({"index.html": "two"})
    assert "shoal git sync shop" in eventually(partial(shop.get, "git"), bool)["Paused"]
    eventually(shop.page, lambda page: page == "one")
    shop.sync()
    assert shop.page() == "two"
    assert shop.get("git")["Paused"] == ""
