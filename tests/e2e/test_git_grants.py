"""Grants and registry logins, with a real git server and a registry that needs a password."""

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.git_app import GitApp, new_cluster
from tests.e2e.host_registry import LOGIN, registry_on
from tests.project_files import write_files
from tests.servers.git_server import GitServer

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

IDLE = {"command": "sleep 999", "init": True, "deploy": {"update_config": {"monitor": "1s"}}}


@pytest.fixture(scope="module")
def site(images: None) -> Iterator[tuple[Cluster, GitServer]]:
    with new_cluster(1) as found:
        yield found


def compose(volumes: dict | None = None, **services: dict) -> dict[str, str]:
    services = {name: IDLE | service for name, service in services.items()}
    return {"compose.yaml": json.dumps({"services": services, "volumes": volumes or {}})}


def add(app: GitApp, *flags: str, status: int = 0) -> str:
    words = ("git", "add", app.name, app.repository.https_url, f"--ca={app.server.ca}", *flags)
    return app.shoal(*words, "--token-stdin", stdin=app.server.token, status=status)


def advice(output: str, verb: str) -> list[str]:
    found = re.search(f"`shoal (git {verb} [^`]+)`", output)
    assert found, output
    return shlex.split(found[1].replace("USER", LOGIN[0]))


def publish(app: GitApp, image: str, text: str) -> None:
    """Push an image with this text in /origin, and leave no copy or login in the cluster."""
    config, context = app.path / "publisher", app.path / "context"
    context.mkdir(exist_ok=True)
    (context / "Dockerfile").write_text(f"FROM busybox\nRUN echo {text} > /origin\n")
    for words in (
        ("login", "-u", LOGIN[0], "-p", LOGIN[1], image.partition("/")[0]),
        ("build", "-t", image, str(context)),
        ("push", image),
        ("rmi", image),
    ):
        app.cluster.docker("m1", f"--config={config}", *words)


def read(app: GitApp, service: str, script: str) -> list[str]:
    return app.shoal("exec", f"{app.name}/{service}", "--", "sh", "-c", script).split()


def new_token(app: GitApp, directory: Path):
    """Return a function that runs `shoal` with a token of the app, and returns its errors."""
    token = max(app.shoal("token", "create", f"--app={app.name}").split(), key=len)

    def as_token(*words: str, status: int = 0) -> str:
        done = subprocess.run(
            [sys.executable, "-m", "shoal.cli", *words],
            cwd=directory,
            env={"SHOAL_TOKEN": token, "HOME": str(directory)},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done.stderr

    return as_token


def test_advised_command_lets_pushes_use_a_host_path_device_and_volume(site, tmp_path: Path):
    home = GitApp(*site, "home")
    (tmp_path / "note").write_text("host\n")
    mounts = [f"{tmp_path}:/host:ro", "data:/data", "./conf:/conf:ro"]
    web = {"build": ".", "volumes": mounts, "devices": ["/dev/zero:/dev/stick:r"]}
    files = {"Dockerfile": "FROM busybox\nCOPY page /\n", "page": "one\n", "conf/a": "a\n"}
    home.repository.push(compose({"data": {"name": "media"}}, web=web) | files)
    assert f"- read all of {tmp_path}" in home.shoal(*advice(add(home, status=1), "grant"))
    home.sync()
    result = home.push({"page": "two\n", "conf/a": "b\n"})
    assert result["State"] == "deployed", result
    script = "test -c /dev/stick && touch /data/x && cat /host/note /page /conf/a"
    assert read(home, "web", script) == ["host", "two", "b"]


@pytest.mark.slow
def test_login_serves_pulls_and_base_images_of_its_repositories_only(site, tmp_path: Path):
    shop = GitApp(*site, "shop")
    with registry_on(shop.cluster, "m1", tmp_path, needs_login=True) as registry:
        for name in ("api", "base", "other"):
            publish(shop, f"{registry}/{name}:1", name)
        files = compose(web={"build": "."}, api={"image": f"{registry}/api:1"})
        files["Dockerfile"] = f"FROM {registry}/base:1\nRUN touch /built\n"
        shop.repository.push(files)
        output = add(shop, "--review=f", "--review-domain=review.test", status=1)
        login = (*advice(output, "login"), "--password-stdin")
        assert "nothing was stored" in shop.shoal(*login, stdin="wrong", status=1)
        shown = shop.shoal(*login, stdin=f"\ufeff{LOGIN[1]}\r\n")
        shop.shoal(*advice(shop.sync(status=1), "login"), "--password-stdin", stdin=LOGIN[1])
        shown += (
            shop.sync() + shop.shoal("git", "grants", "shop", "--json") + shop.shoal("audit")
        )
        assert LOGIN[1] not in shown
        assert [read(shop, one, "cat /origin") for one in ("api", "web")] == [["api"], ["base"]]

        assert shop.push({"x": "1"}, "f")["State"] == "failed"
        for other in (
            {"Dockerfile": f"FROM {registry}/other:1\n"},
            compose(web={"build": "."}, api={"image": f"{registry}/other:1"}),
        ):
            assert f"login shop {registry}/other " in shop.push(files | other)["Message"]

        publish(shop, f"{registry}/api:1", "moved")
        assert shop.push(files)["State"] == "deployed"
        assert read(shop, "api", "cat /origin") == ["moved"]

        publish(shop, f"{registry}/api:1", "updated")
        assert "shoal update" in shop.shoal("outdated", "shop")
        shop.shoal("update", "shop")
        assert read(shop, "api", "cat /origin") == ["updated"]

        missing = compose(web={"build": "."}, api={"image": f"{registry}/api:none"})
        assert "If the stored login has expired" in shop.push(missing)["Message"]
        shop.shoal("git", "revoke", "shop", f"--login={registry}/api")
        publish(shop, f"{registry}/api:2", "two")
        newer = compose(web={"build": "."}, api={"image": f"{registry}/api:2"})
        assert f"login shop {registry}/api " in shop.push(newer)["Message"]


@pytest.mark.slow
def test_builds_with_grants_take_nothing_from_a_token_of_the_app(site, tmp_path: Path):
    lab = GitApp(*site, "lab")
    cached = "FROM busybox\nRUN --mount=type=cache,target=/c touch /c/{} && ls /c > /seen\n"
    plain = {"build": {"context": ".", "dockerfile_inline": "FROM busybox\n"}}
    files = compose(web={"build": "."}, plain=plain) | {"Dockerfile": cached.format("git")}
    lab.repository.push(files)
    add(lab)
    lab.shoal("git", "grant", "lab", f"--host-path={tmp_path}:ro")
    as_token = new_token(lab, tmp_path)
    write_files(tmp_path, compose(tool={"build": "."}) | {"Dockerfile": cached.format("token")})

    as_token("deploy", "--name=lab", "--yes")
    as_token("env", "set", "--app=lab", "FLAGS=theirs")
    mount = {"volumes": [f"{tmp_path}:/host:ro"]}
    services = {"web": {"build": "."} | mount, "plain": plain | mount}
    lab.repository.push(compose(**services))
    lab.sync("--yes")
    assert read(lab, "web", "cat /seen") == ["git"]
    assert "role admin" in as_token("exec", "lab/web", "true", status=1)
    assert "role admin" in as_token("git", "grant", "lab", "--volume=x", status=1)
    assert lab.push({"unused": "1"})["State"] == "unchanged"

    assert "a deployer tagged" in lab.push({"Dockerfile": "FROM lab-tool\n"})["Message"]
    services["other"] = {"build": {"context": ".", "args": {"FLAGS": "${FLAGS}"}}}
    assert "variable FLAGS" in lab.push(files | compose(**services))["Message"]


@pytest.mark.slow
def test_link_in_a_granted_directory_or_volume_opens_no_other_path(site, tmp_path: Path):
    app, named = GitApp(*site, "links"), {"data": {"name": "linked"}}
    write_files(tmp_path, {"granted/a": "a", "closed/a": "a"})
    web = {"image": "busybox", "volumes": [f"{tmp_path}/granted:/host", "data:/data"]}
    app.repository.push(compose(named, web=web))
    app.shoal(*advice(add(app, status=1), "grant"))
    app.sync()
    read(app, "web", f"ln -s {tmp_path}/closed /host/link && cp -P /host/link /data/")
    subpath = {
        "type": "volume",
        "source": "data",
        "target": "/x",
        "volume": {"subpath": "link"},
    }
    for mount, why in ((f"{tmp_path}/granted/link:/x", "git grant"), (subpath, "link")):
        result = app.push(compose(named, web=web | {"volumes": [*web["volumes"], mount]}))
        assert (result["State"], why in result["Message"]) == ("failed", True), result


@pytest.mark.slow
def test_token_enters_no_container_with_a_granted_volume(site, tmp_path: Path):
    app, plain = GitApp(*site, "films"), {"image": "busybox"}
    web = plain | {"volumes": ["data:/data"]}
    app.repository.push(compose({"data": {"name": "archive"}}, web=web, plain=plain))
    app.shoal(*advice(add(app, status=1), "grant"))
    app.sync()
    as_token = new_token(app, tmp_path)
    as_token("exec", "films/plain", "true")
    for words in (("exec", "films/web", "true"), ("cp", "films/web:/data", "copy")):
        assert "the granted volume archive" in as_token(*words, status=1)
