"""A token deploys a review app beside production, and its removal leaves nothing."""

import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from shoal.model.git.reviews import review_app_name
from tests.e2e.cluster import Cluster
from tests.e2e.limited_user import User
from tests.e2e.test_app_rights import as_root, succeeds
from tests.e2e.test_deploy import Folder
from tests.e2e.test_deploys_without_gap import EDGE, ask
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.e2e, pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(900)]

APP = "store"
FIRST, SECOND = review_app_name(APP, "feature/A"), review_app_name(APP, "pr-2")
FILES = {
    "compose.yaml": """\
services:
  web:
    build: .
    image: store-live:1
    init: true
    command:
      - sh
      - -c
      - echo $$KEY $$(cat /run/secrets/token; ls -A /seed /data /src) >/tmp/index.html;
        touch /data/used; exec httpd -f -p 8000 -h /tmp
    environment: {KEY: "${KEY:?}"}
    ports: ["18000:8000"]
    secrets: [token]
    volumes: ["data:/data", "./seed:/seed", /anonymous]
    deploy: {placement: {constraints: [node.hostname==w1]}}
secrets: {token: {file: token.txt}}
volumes: {data: {name: store_data}}
""",
    "Dockerfile": "FROM busybox\nRUN --mount=type=cache,target=/c touch /c/a\nCOPY . /src\n",
    "seed/tracked": "",
}
UNTRACKED = {".env": "KEY=live", "token.txt": "live\n", "seed/customers": "live"}


@pytest.fixture
def folder(cluster: Cluster, tmp_path: Path) -> Iterator[Folder]:
    found = Folder(cluster, tmp_path / APP, "m1")
    (found.path / "seed").mkdir(parents=True)
    for name, text in (FILES | UNTRACKED).items():
        (found.path / name).write_text(text)
    for words in (["init", "-q"], ["add", *FILES]):
        subprocess.run(["git", *words], cwd=found.path, check=True)
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
    try:
        found.shoal("ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}")
        yield found
    finally:
        found.shoal("ingress", "off")
        found.start("secret", "rm", "--review", "token").communicate()
        for app in (FIRST, SECOND, APP):
            found.start("app", "rm", app, "--volumes", "--yes").communicate()
        cluster.docker("m1", "node", "update", "--label-rm", "edge", EDGE)
        eventually(partial(cluster.containers_of, "shoal-ingress"), lambda left: not left)
        for host in cluster.hosts:
            cluster.run(host, "rmi", "-f", "localhost/shoal-ingress:empty", "store-live:1")


def test_review_app_gets_nothing_of_production_and_leaves_nothing(
    folder: Folder, tmp_path_factory: pytest.TempPathFactory
) -> None:
    cluster = folder.cluster

    def token(*words: str) -> User:
        text = as_root(cluster, "token", "create", *words)
        return User(cluster, text, tmp_path_factory.mktemp("home"))

    def held() -> list[set[str]]:
        listings = (("images", "-aq"), ("volume", "ls", "-q"))
        found = [cluster.docker(host, *words) for host in cluster.hosts for words in listings]
        caches = cluster.call("m1", "/system/df")["BuildCache"] or ()
        return [*(set(text.split()) for text in found), {cache["ID"] for cache in caches}]

    folder.shoal("deploy", "--domain", "store.gap.test")
    assert ask(cluster, "store").startswith("store 200 live live")
    before, live = held(), cluster.docker("m1", "images", "-q", "store-live:1")
    ci = partial(token("reviews", "--app", APP, "--review").shoal, cwd=folder.path)
    deploy = ("deploy", "--review", "feature/A", "--review-domain", "gap.test")
    assert "shoal env set --review" in ci(*deploy).stderr
    succeeds(ci("env", "set", "--review", "KEY=test"))
    succeeds(ci("secret", "set", "--review", "token=fake\n"))
    succeeds(ci(*deploy, "--dry-run"))
    assert FIRST not in folder.shoal("app", "ls")
    output = succeeds(ci(*deploy))
    assert f"https://{FIRST}.gap.test" in output
    assert f"`shoal app rm {FIRST}`" in output
    page = "200 test fake /data: /seed: tracked /src: .git Dockerfile compose.yaml seed"
    assert ask(cluster, FIRST) == f"{FIRST} {page}"
    assert "feature/A of store, expires" in succeeds(ci("status"))
    assert ci("deploy").returncode == ci("env", "ls").returncode == 1

    folder.shoal("deploy", "--review", "pr-2")
    assert ask(cluster, SECOND) == f"{SECOND} {page}"
    job = partial(token("job", "--app", SECOND).shoal, cwd=folder.path)
    assert "No changes" in succeeds(job("deploy", "--review", "pr-2"))
    for words in (deploy, ("env", "ls", "--review"), ("rm", FIRST, "--yes"), ("ps", APP)):
        assert job(*words).returncode == 1
    assert cluster.docker("m1", "images", "-q", "store-live:1") == live

    succeeds(ci("app", "rm", "--review", "feature/A", "--yes"))
    folder.shoal("app", "rm", SECOND, "--yes")
    assert "REVIEW" not in folder.shoal("app", "ls")
    assert "job" not in folder.shoal("token", "ls")
    assert all(now <= earlier for now, earlier in zip(held(), before, strict=True))
    folder.shoal("token", "rm", "reviews")
