"""PostgreSQL, a migration, a web process and nginx, from `docker compose up` to a cluster."""

import http.client
import itertools
import json
import os
import shutil
import socket
import ssl
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shoal.common.outbound.http_client import public_tls_context
from tests.e2e.cluster import Cluster
from tests.e2e.images.debian_image import import_debian_image
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

HOST = "notes.test"
REQUESTS_A_SECOND = 20


class App:
    """The project's folder on the manager, and the notes that the app has acknowledged."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.folder = folder
        self.tls: ssl.SSLContext | None = None
        self.notes: set[str] = set()
        self._numbers = itertools.count()

    def run(self, *words: str | Path, status: int = 0, **variables: str) -> str:
        variables |= {
            "PATH": os.environ["PATH"],
            "DOCKER_HOST": self.cluster.hosts["m1"]["docker_host"],
            "DOCKER_CONFIG": str(self.folder.parent / "docker"),
        }
        done = subprocess.run(
            words,
            cwd=self.folder,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def shoal(self, *words: str, status: int = 0) -> str:
        return self.run(*self.cluster.shoal, *words, status=status)

    def compose(self, *words: str) -> None:
        self.run(tool("docker-compose", "compose2"), *words, START_INTERVAL="500ms")

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.folder / name).read_text()
        assert old in text
        (self.folder / name).write_text(text.replace(old, new))

    def ask(self, path: str, body: bytes | None = None, node: str = "m1") -> str:
        address = (self.cluster.hosts[node]["address"], 443 if self.tls else 80)
        connection = http.client.HTTPConnection(HOST)
        try:
            connection.sock = socket.create_connection(address, timeout=60)
            if self.tls:
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=HOST)
            connection.request("POST" if body else "GET", path, body)
            answer = connection.getresponse()
            text = answer.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return f"{time.strftime('%X')} {error!r}"
        finally:
            connection.close()
        return text if answer.status == 200 else f"{time.strftime('%X')} {answer.status} {text}"

    def add_note(self, node: str = "m1") -> str:
        """Return the failure, if any."""
        name = f"note-{next(self._numbers)}"
        if (answer := self.ask(f"/{name}", b"a note", node)) != name:
            return answer
        self.notes.add(name)
        return ""

    def shoal_under_load(self, *words: str) -> None:
        """Requests are sent at a fixed rate, whether or not earlier ones were answered."""
        nodes = list(self.cluster.hosts)
        with ThreadPoolExecutor(1 + 60 * REQUESTS_A_SECOND) as threads:
            command = threads.submit(self.shoal, *words)
            start, requests = time.monotonic(), [threads.submit(self.add_note)]
            while not command.done():
                time.sleep(max(0, start + len(requests) / REQUESTS_A_SECOND - time.monotonic()))
                requests.append(
                    threads.submit(self.add_note, nodes[len(requests) % len(nodes)])
                )
        output = command.result()
        failures = Counter(failure for request in requests if (failure := request.result()))
        assert not failures, output + self.shoal("logs", "--all", "--tail=20", "notes")

    def check(self, version: int) -> None:
        """Check that the app runs this version, has all notes and accepts a new one."""
        assert (self.ask("/"), self.ask("/proxy")) == (f"web {version}", f"proxy {version}")
        assert self.add_note() == ""
        stored = json.loads(self.ask("/notes"))
        assert set(stored["rows"]) == set(stored["files"]) == self.notes

    def node_of(self, service: str) -> str:
        ((node, _),) = self.cluster.tasks("m1", f"notes_{service}")
        return node

    def data(self) -> dict[Path, tuple[int, ...]]:
        """Return the ctime and size of every data file, to detect changes."""
        paths = [*(self.folder / "data").rglob("*"), *(self.folder / "uploads").rglob("*")]
        return {path: (path.stat().st_ctime_ns, path.stat().st_size) for path in paths}


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    tool("traefik")
    folder = shutil.copytree(Path(__file__).with_name("notes_app"), tmp_path / "notes")
    cluster = Cluster(f"r{os.getpid() % 100000}")
    made = App(cluster, folder)
    try:
        cluster.up(1, 2)
        import_debian_image(cluster, "m1")
        made.run("git", "init")
        made.run("git", "add", ".")
        made.run("install", "-d", "-m", "700", "-o", "33", "-g", "33", "uploads")
        yield made
    finally:
        cluster.sandbox("down")


@pytest.mark.alone
def test_an_app_keeps_every_row_and_fails_no_request(app: App) -> None:
    write_data_under_compose(app)
    left_by_compose = app.data()
    deploy(app)
    change_and_roll_back(app)
    move(app)
    assert app.data() == left_by_compose


def write_data_under_compose(app: App) -> None:
    app.compose("up", "--detach")
    eventually(lambda: app.ask("/"), lambda answer: answer == "web 1")
    app.check(1)
    refusal = app.shoal("deploy", "--yes", status=1)
    assert "./data is in use" in refusal
    assert app.cluster.docker("m1", "service", "ls", "-q") == ""
    app.check(1)
    app.compose("stop")


def deploy(app: App) -> None:
    plan = app.shoal("deploy", "--dry-run", "--domain", f"proxy={HOST}")
    for bind in ("./data", "./init", "./uploads", "./nginx.conf"):
        assert bind in plan
    app.shoal("deploy", "--yes", "--domain", f"proxy={HOST}")
    (ca := app.folder.parent / "ca.pem").write_text(app.shoal("ingress", "ca"))
    app.tls = public_tls_context(str(ca))
    app.check(1)
    assert {app.node_of("db"), app.node_of("web"), app.node_of("proxy")} in ({"w1"}, {"w2"})
    containers = app.cluster.containers()
    assert "No changes:" in app.shoal("deploy")
    assert app.cluster.containers() == containers


def change_and_roll_back(app: App) -> None:
    database = app.cluster.containers_of("notes_db")
    app.edit("web/server", "web 1", "web 2")
    app.edit("web/migrations.sql", ";", ", ADD COLUMN IF NOT EXISTS author text;")
    app.edit("nginx.conf", "proxy 1", "proxy 2")
    app.shoal_under_load("deploy")
    app.check(2)
    app.shoal("exec", "-u", "postgres", "notes/db", "psql", "-c", "SELECT author FROM notes")
    app.shoal_under_load("rollback", "notes")
    app.check(1)
    assert app.cluster.containers_of("notes_db") == database


def move(app: App) -> None:
    """After the move, a deploy updates project files and keeps the app's data."""
    target = "w2" if app.node_of("db") == "w1" else "w1"
    for volume in ("notes_data", "notes_uploads", "notes_nginx.conf"):
        app.shoal("volume", "move", volume, "--to", target)
    assert {app.node_of("db"), app.node_of("web"), app.node_of("proxy")} == {target}
    app.shoal("deploy")
    app.check(2)
