"""The builds of `shoal deploy`: Shoal's build client against a real host."""

import asyncio
import base64
import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.cli.build.events import BuildEvent, BuildFailed, BuildWarning, Output, Step
from shoal.cli.build.services import BuiltImage, build_services, exposed_ports
from shoal.cli.client.api import Client
from shoal.cli.compose.implied_project import with_fallback_server
from shoal.cli.compose.project import Project
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import LOGIN, registry_on
from tests.polling import eventually
from tests.project_files import commit_files, git, project_of, write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


class Builds:
    def __init__(self, host: Cluster) -> None:
        self.events: list[BuildEvent] = []
        self.cancel_at = ""
        self._url = host.hosts["m1"]["docker_host"]

    def run(self, project: Project, *, no_cache: bool = False) -> dict[str, BuiltImage]:
        self.events.clear()
        return asyncio.run(self._run(project, no_cache=no_cache))

    async def _run(self, project: Project, *, no_cache: bool) -> dict[str, BuiltImage]:
        client = Client(self._url, self._url.removeprefix("unix://"))
        async with contextlib.aclosing(client):
            return await build_services(
                client, project, project.services, self._report, no_cache=no_cache
            )

    def exposed_ports(self, image: BuiltImage) -> tuple[str, ...]:
        async def ask() -> tuple[str, ...]:
            client = Client(self._url, self._url.removeprefix("unix://"))
            async with contextlib.aclosing(client):
                return await exposed_ports(client, image)

        return asyncio.run(ask())

    def _report(self, service: str, event: BuildEvent) -> None:
        self.events.append(event)
        task = asyncio.current_task()
        if task and self.cancel_at and self.cancel_at in self.output:
            task.cancel()

    @property
    def output(self) -> list[str]:
        return [event.text for event in self.events if isinstance(event, Output)]


@pytest.fixture
def builds(host: Cluster) -> Iterator[Builds]:
    def names() -> set[str]:
        return set(host.docker("m1", "images", "--format", "{{.Repository}}:{{.Tag}}").split())

    before = names() | {"<none>:<none>"}
    yield Builds(host)
    if added := names() - before:
        host.docker("m1", "rmi", *added)


_ALL_KEYS = {
    "compose.yaml": """
        name: keys
        services:
          base:
            profiles: [never]
            build: {dockerfile_inline: "FROM busybox\\nENV BASE=base\\nEXPOSE 81"}
          plain: {image: busybox}
          web:
            build:
              context: app
              dockerfile: ../docker/web.file
              target: wanted
              args: {WORD: "grüß, dich"}
              labels: [team=web]
              tags: [keys-other:1]
              additional_contexts: {base: service:base, more: ./mehr ä}
              secrets: [token, {source: file, target: renamed}]
              ssh: [default=key]
              extra_hosts: [db=192.0.2.7, gate=host-gateway]
              shm_size: 3m
              ulimits: {nofile: {soft: 200, hard: 300}}
              platforms: [linux/arm64, linux/amd64]
              cache_from: [type=gha]
        secrets:
          token: {environment: TOKEN}
          file: {file: secret}
        """,
    "docker/web.file": r"""
        FROM base AS wanted
        ARG WORD
        COPY . /app
        COPY --from=more extra /app/
        RUN --mount=type=secret,id=token --mount=type=secret,id=renamed --mount=type=ssh \
            echo $BASE $WORD $(cat /run/secrets/*) $(ulimit -n) $(grep db$ /etc/hosts); \
            grep -o size=3072k /proc/mounts; test -S $SSH_AUTH_SOCK && cd /app && \
            echo $(find * | sort) $(stat -c '%a %u %s' large) $(readlink link)
        FROM busybox
        RUN false
        """,
    ".env": "TOKEN=-variable",
    "secret": "file",
    "mehr ä/extra": "",
    "app/.dockerignore": "logs\r\n!logs/keep\r\nö*\r\n" + "long-list-of-patterns\n" * 1000,
    "app/logs/keep": "",
    "app/logs/drop": "",
    "app/öl": "",
    "app/large": "x" * (2 << 20),
}


def test_compose_build_keys_take_effect(host: Cluster, builds: Builds, tmp_path: Path) -> None:
    project = project_of(tmp_path, _ALL_KEYS)
    subprocess.run(
        ["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", tmp_path / "key"], check=True
    )
    (tmp_path / "app/link").symlink_to("../secret")
    (tmp_path / "app/large").chmod(0o751)
    os.chown(tmp_path / "app/large", 1000, 1000)

    built = builds.run(project)

    assert builds.output == [
        "base grüß, dich file-variable 200 192.0.2.7 db",
        "size=3072k",
        "extra large link logs logs/keep 751 0 2097152 ../secret",
    ]
    warnings = [
        event.text.split(":")[0] for event in builds.events if isinstance(event, BuildWarning)
    ]
    assert warnings == ["build.cache_from", "build.platforms"]
    (image,) = json.loads(host.docker("m1", "inspect", "keys-other:1"))
    assert built == {"web": BuiltImage("keys-web", image["Id"])}
    assert builds.exposed_ports(built["web"]) == ("81/tcp",)
    assert image["Config"]["Labels"]["team"] == "web"
    assert builds.run(project) == built
    assert not builds.output


def test_build_works_with_tmpdir_too_long_for_sockets(
    builds: Builds, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    too_long_for_sockets = tmp_path / ("t" * 100)
    too_long_for_sockets.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(too_long_for_sockets))
    assert "web" in builds.run(project_of(tmp_path, {"Dockerfile": "FROM busybox\nENV A=b"}))


def test_failed_step_reports_its_last_output_lines(builds: Builds, tmp_path: Path) -> None:
    dockerfile = "# comment\n" * 5000 + "FROM busybox\nRUN seq 30; printf end; exit 3"
    with pytest.raises(BuildFailed, match=r"cannot build web: .*code: 3") as failed:
        builds.run(project_of(tmp_path, {"Dockerfile": dockerfile}))
    assert failed.value.last_lines == (*map(str, range(12, 31)), "end")


def test_cancelled_build_stops_on_the_host(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    builds.cancel_at = "started"
    project = project_of(tmp_path, {"Dockerfile": "FROM busybox\nRUN echo started; sleep 987"})
    with pytest.raises(asyncio.CancelledError):
        builds.run(project)
    eventually(
        lambda: host.docker("m1", "ps", "-a", "--no-trunc"), lambda ps: "sleep 987" not in ps
    )


@pytest.mark.slow
def test_cache_exports_to_private_registry_and_local_directory(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    compose = """
        services:
          web:
            image: cached
            build:
              dockerfile_inline: "FROM busybox\\nRUN echo ran | tee /ran"
              cache_from: ["type=local,src=cäche"]
              cache_to: ["type=local,dest=cäche", "$REGISTRY/cache"]
        """
    with registry_on(host, "m1", tmp_path, needs_login=True) as registry:
        login = {"auth": base64.b64encode(":".join(LOGIN).encode()).decode()}
        files = {
            "compose.yaml": compose,
            "config.json": json.dumps({"auths": {registry: login}}),
        }
        environment = {"REGISTRY": registry, "DOCKER_CONFIG": str(tmp_path)}
        project = project_of(tmp_path, files, environment=environment)
        builds.run(project)
        assert builds.output == ["ran"]
        assert list(tmp_path.glob("data/**/repositories/cache/_manifests/tags/latest"))
        host.docker("m1", "rmi", "cached")
        builds.run(project)
    steps = [
        event for event in builds.events if isinstance(event, Step) and "RUN" in event.name
    ]
    assert steps[-1].state == "cached"


def test_a_static_site_has_no_private_files(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    public = [".well-known/security.txt", "css/a.css", "index.html"]
    private = [
        ".git/config",
        "css/.env",
        ".well-known/.htpasswd",
        "prod.env",
        "TLS.Key",
        "draft",
    ]
    write_files(tmp_path, dict.fromkeys(public + private, ""))
    files = {".env": "SHOAL_STATIC_IMAGE=busybox", ".dockerignore": "draft\n!.env"}
    image = builds.run(project_of(tmp_path, files))["web"]
    found = host.docker("m1", "run", "--rm", image.id, "find", "/site", "-type", "f")
    assert sorted(found.split()) == [f"/site/{name}" for name in public]
    assert builds.exposed_ports(image) == ("8080/tcp",)


def test_static_site_falls_back_when_caddy_cannot_be_pulled(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    project = project_of(tmp_path, {"index.html": "hi", ".secret": "", "cgi-bin/run": ""})
    assert with_fallback_server(project, "[stage-1 2/2] COPY . /site") is None
    other = with_fallback_server(project, "[server 1/1] FROM docker.io/library/caddy:2-alpine")
    assert other is not None
    script = "httpd -p 80 -h /site; ls -A /site; wget -qO- 127.0.0.1"
    image = builds.run(other)["web"]
    assert host.docker("m1", "run", "--rm", image.id, "sh", "-c", script) == "index.html\nhi"


@pytest.mark.slow
def test_each_service_gets_its_own_build_on_the_new_base(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    files = {
        "compose.yaml": """
            services:
              web: {image: "shop:1", build: {target: web, pull: true}}
              worker: {image: "shop:1", build: {target: worker}}
              base: {image: "shop-base:1", build: base}
            """,
        "Dockerfile": """
            FROM shop-base:1 AS web
            ENV IS=web
            FROM shop-base:1 AS worker
            ENV IS=job
            """,
        "base/Dockerfile": "FROM busybox\nCOPY lib /version",
    }
    built: dict[str, BuiltImage] = {}
    for version in ("one", "two"):
        project = project_of(tmp_path, {**files, "base/lib": version})
        os.utime(tmp_path / "base/lib", ns=(1, 1))  # same size and mtime
        built = builds.run(project)
    seen = [
        host.docker(
            "m1", "run", "--rm", built[name].name, "sh", "-c", "echo $IS $(cat /version)"
        )
        for name in ("web", "worker")
    ]
    assert seen == ["web two", "job two"]


def test_build_after_no_cache_build_reuses_its_images(builds: Builds, tmp_path: Path) -> None:
    files = {
        "compose.yaml": "services: {a: {build: {target: a}}, b: {build: {target: b}}}",
        "Dockerfile": "FROM busybox AS a\nRUN echo common\nFROM a AS b\nENV B=1",
    }
    project = project_of(tmp_path, files)
    renewed = builds.run(project, no_cache=True)
    assert builds.output == ["common"]
    assert builds.run(project) == renewed


@pytest.mark.slow
def test_services_with_one_build_share_it_and_keep_their_names(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    compose = "{name: same, services: {a: {build: .}, b: {build: {tags: [same-too]}}}}"
    files = {"compose.yaml": compose, "Dockerfile": "FROM busybox\nRUN echo built"}
    built = builds.run(project_of(tmp_path, files), no_cache=True)
    exports = [e for e in builds.events if isinstance(e, Step) and "exporting" in e.name]
    assert [step.state for step in exports].count("done") == 1
    assert [image.name for image in built.values()] == ["same-a", "same-b"]
    ids = host.docker("m1", "image", "inspect", "-f", "{{.Id}}", "same-a", "same-b", "same-too")
    assert ids.split() == [built["a"].id] * 3


_WITH_COMMIT = {
    "compose.yaml": """
        name: commits
        services:
          web: {build: {context: ., target: web}}
          worker: {build: {context: ., target: worker}}
          pinned: {build: {context: ., target: web, args: {SOURCE_COMMIT: own}}}
    """,
    ".dockerignore": ".git",
    "Dockerfile": """
        FROM busybox AS worker
        RUN cat /proc/sys/kernel/random/uuid >/built
        FROM worker AS web
        ARG SOURCE_COMMIT=unknown
        LABEL commit=$SOURCE_COMMIT
    """,
}


def test_commit_changes_only_the_images_that_declare_it(
    host: Cluster, builds: Builds, tmp_path: Path
) -> None:
    project = project_of(tmp_path, _WITH_COMMIT)

    def label(image: BuiltImage) -> str:
        return host.docker("m1", "inspect", "--format={{.Config.Labels.commit}}", image.id)

    def head() -> str:
        command = ["git", "rev-parse", "HEAD"]
        return subprocess.check_output(command, cwd=tmp_path, text=True).strip()

    first = builds.run(project)
    assert label(first["web"]) == "unknown"

    commit_files(tmp_path, _WITH_COMMIT)
    assert label(builds.run(project)["web"]) == head()

    git(tmp_path, "commit", "--allow-empty", "-m", "second")
    second = builds.run(project)
    assert (label(second["web"]), label(second["pinned"])) == (head(), "own")
    assert (second["worker"], second["pinned"]) == (first["worker"], first["pinned"])

    write_files(tmp_path, {"notes.txt": "not committed"})
    assert label(builds.run(project)["web"]) == f"{head()}-dirty"
