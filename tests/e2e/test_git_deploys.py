"""Deploys from a real git server, on a new cluster whose ingress is still off."""

import json
import re
from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest

from shoal.common.clock import SystemClock
from tests.e2e.cluster import Cluster
from tests.e2e.git_app import CRASHING, DOCKERFILE, GitApp, new_cluster, project
from tests.e2e.host_registry import registry_on
from tests.e2e.limited_user import User
from tests.polling import eventually
from tests.project_files import write_files
from tests.servers.git_server import GitServer
from tests.servers.http_receiver import http_receiver

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site(images: None) -> Iterator[tuple[Cluster, GitServer]]:
    with new_cluster(1) as found:
        yield found


def test_push_goes_live_bad_push_alerts_and_branch_has_a_url_while_it_exists(site) -> None:
    shop = GitApp(*site, "shop")
    shop.repository.push(project("one"))
    add = ("git", "add", "shop", shop.repository.ssh_url, "--domain=shop.test")
    output = shop.shoal(*add, "--review=feature/*", "--review-domain=review.test")
    assert "Nothing is deployed" in output
    shop.server.authorize(re.findall(r"ssh-ed25519 AAAA\S+", output)[0])
    assert shop.push({"index.html": "two"})["State"] == "deployed"
    assert shop.page() == "two"

    review = shop.push({"index.html": "cart"}, "feature/cart")
    assert review["State"] == "deployed", review
    (url,) = review["Urls"]
    assert re.fullmatch(r"https://shop-feature-cart-\w+\.review\.test", url)
    assert shop.page(url) == "cart"

    with http_receiver(shop.cluster.machine_address) as receiver:
        shop.shoal("alerts", "add", "webhook", receiver.url)
        shop.shoal("alerts", "set", "--delay=0s")
        shop.repository.delete_branch("feature/cart")
        assert shop.push({"Dockerfile": CRASHING})["State"] == "failed"
        eventually(
            lambda: [request.body for request in receiver.requests],
            lambda alerts: any(b"shoal git logs shop" in alert for alert in alerts),
        )
    assert "no such table" in shop.shoal("git", "logs", "shop")
    assert shop.page() == "two"
    eventually(partial(shop.get, "reviews"), lambda reviews: reviews == [])
    assert shop.page(url) == ""


@pytest.mark.slow
def test_https_needs_the_token_and_never_shows_it(site) -> None:
    blog = GitApp(*site, "blog")
    blog.repository.push(project("one"))
    add = ("git", "add", "blog", blog.repository.https_url, f"--ca={blog.server.ca}")
    output = blog.shoal(*add, "--token-stdin", stdin="wrong", status=1)
    output += blog.add()
    assert output.endswith("  https://blog.test\n")
    containers = blog.containers()

    output += blog.shoal(*add[:4], "--refresh=@weekly")
    assert blog.sync().endswith("  https://blog.test\n")
    for words in ("git ls blog", "git ls --json", "git logs blog", "audit --json"):
        output += blog.shoal(*words.split())
    assert blog.server.token not in output
    blog.shoal("git", "rm", "blog")
    assert (blog.get("git"), blog.page(), blog.containers()) == (None, "one", containers)


@pytest.mark.slow
def test_monorepo_with_submodule_restarts_only_for_its_own_changes(site) -> None:
    wiki = GitApp(*site, "wiki")
    theme = wiki.server.create("acme/theme")
    files = project("one", volumes=["./conf:/www/bound:ro"], deploy={}) | {"conf/motd": "hello"}
    wiki.repository.push({f"wiki/{name}": text for name, text in files.items()})
    wiki.repository.add_submodule("wiki/theme", "../theme.git", theme.push({"color": "red"}))
    wiki.add("--path=wiki")
    assert wiki.page(f"{wiki.url}/theme/color") == "red"

    containers = wiki.containers()
    assert wiki.push({"other/notes": "x"})["State"] == "unchanged"
    assert wiki.containers() == containers

    wiki.repository.add_submodule("wiki/theme", "../theme.git", theme.push({"color": "blue"}))
    wiki.repository.push({"wiki/conf/motd": "bye"})
    wiki.sync()
    pages = [wiki.page(f"{wiki.url}/{path}") for path in ("theme/color", "bound/motd")]
    assert pages == ["blue", "bye"]

    assert wiki.push({"wiki/Dockerfile": CRASHING})["State"] == "failed"
    versions = wiki.versions()
    assert wiki.push({"other/notes": "y"})["State"] == "failed"
    assert (wiki.versions(), wiki.page()) == (versions, "one")


@pytest.mark.slow
def test_owner_learns_why_a_commit_failed_and_a_viewer_reads_no_output(
    site, tmp_path_factory: pytest.TempPathFactory
) -> None:
    gazette = GitApp(*site, "gazette")
    owner, viewer = (
        User(
            gazette.cluster,
            gazette.shoal("token", "create", role, "--app=gazette", f"--role={role}").split()[
                -1
            ],
            tmp_path_factory.mktemp(role),
        )
        for role in ("deployer", "viewer")
    )

    def said(user: User, *commands: str) -> str:
        done = [user.shoal(*command.split()) for command in commands]
        return "".join(one.stdout + one.stderr for one in done)

    broken = {"Dockerfile": DOCKERFILE + "RUN cat /www/index.html; exit 5"}
    gazette.repository.push(project("output of the build") | broken)
    gazette.add(status=1)
    assert "shoal git logs gazette" in said(owner, "history gazette")
    assert "output of the build" in said(owner, "git logs gazette")
    reads = ("history gazette", "git ls gazette", "git logs gazette", "status", "ps gazette")
    assert "output of the build" not in said(viewer, *reads)

    assert gazette.push({"Dockerfile": DOCKERFILE})["State"] == "deployed"
    assert gazette.push({"Dockerfile": CRASHING})["State"] == "failed"
    eventually(lambda: said(owner, "history gazette 2"), lambda text: "| no such table" in text)
    assert "before it made a version" not in said(owner, "history gazette")
    hidden = said(viewer, "history gazette", "history gazette 2", "history gazette --json")
    assert "hidden from viewers" in hidden
    assert not re.search("no such table|status 1", hidden)

    assert gazette.push(broken)["State"] == "failed"
    assert "shoal git logs gazette" in said(owner, "history gazette")


@pytest.mark.slow
def test_risky_change_waits_for_yes(site) -> None:
    notes = GitApp(*site, "notes")
    notes.repository.push(project("one", volumes=["data:/data"]))
    notes.add()
    notes.shoal("exec", "notes/web", "touch", "/data/rows")
    assert notes.push(project("two"))["State"] == "unconfirmed"
    assert "no longer mounted at /data" in notes.sync(status=1)
    assert "shoal git sync notes" in notes.shoal("status")
    assert notes.page() == "one"
    notes.sync("--yes")
    assert notes.page() == "two"


@pytest.mark.slow
def test_app_from_a_laptop_keeps_the_values_of_its_env_file(site) -> None:
    diary = GitApp(*site, "diary")
    files = project("one", environment={"PW": "${PW:-changeme}"})
    diary.repository.push(files | {"index.html": "two"})
    write_files(diary.path / "diary", files | {".env": "PW=hunter2"})
    diary.shoal("deploy", "-f", "diary/compose.yaml")
    assert "lacks the value of PW" in diary.add(status=1)
    diary.shoal("env", "set", "--app", "diary", "PW=hunter2")
    assert "lacks the value" not in diary.sync(status=1)  # the folder is no clone
    diary.sync("--yes")
    assert diary.page() == "two"
    failed = diary.push(project("three", environment={"KEY": "${KEY:?}"}))
    assert "`shoal env set --app diary`" in failed["Message"]


@pytest.mark.slow
def test_stopped_app_stays_stopped_and_rollback_lasts_until_the_next_push(site) -> None:
    forum = GitApp(*site, "forum")
    forum.repository.push(project("one"))
    forum.add()
    forum.shoal("app", "stop", "forum")
    assert forum.push({"index.html": "two"})["State"] == "skipped"
    assert "shoal app start" in forum.sync(status=1)
    assert forum.containers() == {}
    forum.shoal("app", "start", "forum")
    forum.sync()
    assert forum.page() == "two"

    forum.shoal("rollback", "forum")
    polled = forum.get("git")["Polled"]
    forum.notify()
    source = eventually(partial(forum.get, "git"), lambda source: source["Polled"] != polled)
    assert (source["Head"]["State"], forum.page()) == ("rolled back", "one")
    assert forum.push({"index.html": "three"})["State"] == "deployed"
    assert forum.page() == "three"


@pytest.mark.slow
def test_refresh_follows_a_moved_tag(site, tmp_path: Path) -> None:
    news = GitApp(*site, "news")
    with registry_on(news.cluster, "m1", tmp_path) as registry:
        publish = partial(publish_page, news, f"{registry}/news:latest", tmp_path / "image")
        publish("one")
        web = {"image": f"{registry}/news:latest", "init": True}
        commit = news.repository.push({"compose.yaml": json.dumps({"services": {"web": web}})})
        news.add()
        publish("two")
        soon = SystemClock().now() + timedelta(seconds=65)
        news.add(f"--refresh={soon.minute} * * * *")
        assert news.page() == "one"
        eventually(news.versions, lambda found: found == [(commit, "deployed")] * 2, 150)
    assert news.page() == "two"


@pytest.mark.slow
def test_push_keeps_out_an_image_that_was_rolled_back(site, tmp_path: Path) -> None:
    atlas = GitApp(*site, "atlas")
    with registry_on(atlas.cluster, "m1", tmp_path) as registry:
        image = f"{registry}/atlas:latest"
        publish = partial(publish_page, atlas, image, tmp_path / "image")

        def push(setting: str) -> None:
            web = {"image": image, "init": True, "environment": {"SETTING": setting}}
            atlas.repository.push({"compose.yaml": json.dumps({"services": {"web": web}})})

        publish("good")
        push("1")
        atlas.add()
        publish("bad")
        atlas.shoal("update", "atlas")
        atlas.shoal("rollback", "atlas")
        push("2")
        assert "`shoal update atlas/web`" in atlas.sync()
        assert atlas.page() == "good"
        publish("fixed")
        push("3")
        atlas.sync()
    assert atlas.page() == "fixed"


def publish_page(app: GitApp, image: str, folder: Path, page: str) -> None:
    """Move a tag to an image that serves this page. The node keeps no copy."""
    docker = partial(app.cluster.docker, "m1")
    folder.mkdir(exist_ok=True)
    for name, text in project(page).items():
        (folder / name).write_text(text)
    docker("build", "-q", "-t", image, str(folder))
    docker("push", "-q", image)
    docker("rmi", "-f", image)


@pytest.mark.slow
def test_push_that_changes_a_database_s_password_waits_for_consent(site) -> None:
    store = GitApp(*site, "store")

    def files(password: str) -> dict[str, str]:
        volumes = ["data:/var/lib/postgresql/data"]
        return project(password, volumes=volumes, environment={"POSTGRES_PASSWORD": password})

    store.repository.push(files("hush-old"))
    store.add()
    assert store.push(files("hush-new"))["State"] == "unconfirmed"
    refusal = store.sync(status=1)
    assert "keeps the old password" in refusal
    assert store.page() == "hush-old"

    output = store.sync("--accept", "database-password")
    assert "hush" not in refusal + output + store.shoal("git", "logs", "store")
    assert store.page() == "hush-new"


@pytest.mark.slow
def test_build_gets_the_pushed_commit(site) -> None:
    radio = GitApp(*site, "radio")
    dockerfile = DOCKERFILE + "ARG SOURCE_COMMIT\nRUN printf %s $SOURCE_COMMIT >/www/commit\n"
    first = radio.repository.push(project("one") | {"Dockerfile": dockerfile})
    radio.add()
    assert radio.page(f"{radio.url}/commit") == first
    second = radio.push({"index.html": "two"})["Commit"]["ID"]
    assert radio.page(f"{radio.url}/commit") == second != first
