"""`shoal deploy` from a folder to HTTPS, on a cluster with only a base image."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.systems import as_on_macos
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]


class Folder:
    """A user's shell in a project's folder, on a simulated macOS laptop."""

    def __init__(self, cluster: Cluster, path: Path, host: str = "m2") -> None:
        self.cluster = cluster
        self.path = path
        self.host = host

    def start(self, *words: str) -> subprocess.Popen[str]:
        environment = {
            "PATH": os.environ["PATH"],
            "DOCKER_HOST": self.cluster.hosts[self.host]["docker_host"],
            "DOCKER_CONFIG": str(self.path / ".docker"),
        }
        return subprocess.Popen(
            # A test run in the background ignores SIGINT, and children inherit that.
            ["env", "--default-signal=INT", sys.executable, as_on_macos.__file__, *words],
            cwd=self.path,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def shoal(self, *words: str, status: int = 0, stdin: str = "") -> str:
        with self.start(*words) as process:
            try:
                output, _ = process.communicate(stdin)
            finally:
                process.kill()
        assert process.returncode == status, output
        assert "Traceback" not in output, output
        return output

    def override(self, **services: object) -> None:
        (self.path / "compose.override.yaml").write_text(json.dumps({"services": services}))

    def visit(self, greeting: str) -> list[int]:
        """Fetch the page from every node over HTTPS; return the visit counts."""
        counts = []
        for host in self.cluster.hosts.values():
            curl = ["curl", "-fsS", "--noproxy", "*", "--cacert", str(self.path / "ca.pem")]
            curl += ["--resolve", f"demo.test:443:{host['address']}", "https://demo.test"]
            page = subprocess.check_output(curl, text=True, timeout=60)
            assert greeting in page
            counts.append(int(re.findall(r"visit (\d+)", page)[0]))
        return counts


@pytest.fixture(scope="module")
def fresh_cluster(images: None) -> Iterator[Cluster]:
    """A new cluster, because its ingress must never have been configured."""
    tool("traefik")
    cluster = Cluster(f"d{os.getpid() % 100000}")
    try:
        cluster.up(3, 2)
        cluster.docker("m2", "load", "-i", str(ROOT / "build/images/busybox-latest.tar"))
        yield cluster
    finally:
        cluster.sandbox("down")


def test_deploy_serves_folder_over_https_then_updates_and_rolls_back(
    fresh_cluster: Cluster, tmp_path: Path
) -> None:
    folder = Folder(fresh_cluster, shutil.copytree(ROOT / "deploy" / "demo", tmp_path / "app"))
    output = folder.shoal("deploy", "--domain", "demo.test")
    assert "Enabling the ingress" in output
    assert output.endswith("web  https://demo.test\n")
    (folder.path / "ca.pem").write_text(folder.shoal("ingress", "ca"))
    assert len(set(folder.visit("Hello from Shoal"))) == 5

    containers = fresh_cluster.containers()
    assert "No changes:" in folder.shoal("deploy")
    refuse_and_plan(folder)
    assert fresh_cluster.containers() == containers

    use_daily(folder)
    deploy_what_fails(folder)
    change_and_roll_back(folder)


def refuse_and_plan(folder: Folder) -> None:
    folder.override(web={"imgae": "x", "volumes": ["undeclared:/x"]})
    output = folder.shoal("deploy", status=1)
    assert sum("services.web." in line for line in output.splitlines()) == 2
    assert "Building" not in output
    folder.override(worker={"deploy": {"resources": {"reservations": {"memory": "90000G"}}}})
    assert "restarts 1 task; no room for 1 task" in folder.shoal(
        "deploy", "--dry-run", status=1
    )


def use_daily(folder: Folder) -> None:
    assert re.search(r"web\.2 +[mw]\d +running", folder.shoal("ps", "demo/web"))
    eventually(lambda: folder.shoal("logs", "demo/worker"), lambda log: "worker.1 | job" in log)
    script = ("sh", "-c", 'cat; echo "$0"; exit 4', "--")
    assert folder.shoal("exec", "demo/web.2", *script, stdin="in ", status=4) == "in --\n"


def deploy_what_fails(folder: Folder) -> None:
    crash = ["sh", "-c", "echo no licence key >&2; exit 3"]
    folder.override(web={"command": crash, "healthcheck": {"test": "false"}})
    output = folder.shoal("deploy", status=1)
    assert "  | no licence key\n" in output
    assert "web was rolled back" in output
    folder.visit("Hello from Shoal")


def change_and_roll_back(folder: Folder) -> None:
    page = folder.path / "web" / "page.sh"
    page.write_text(page.read_text().replace("from Shoal", "again"))
    folder.override(database={"environment": {"RESTARTED": "yes"}})
    folder.shoal("exec", "demo/database", "sh", "-c", "seq 1000 >>/data/visits")
    folder.shoal("deploy")
    visits = folder.visit("Hello again")
    assert min(visits) > 1000

    assert "leaves volumes alone" in folder.shoal("rollback", "demo")
    assert min(folder.visit("Hello from Shoal")) > max(visits)
    _, _, failed, _, last = folder.shoal("history", "demo").splitlines()
    assert "failed" in failed
    assert re.search(r"rollback to 1.*current", last)


def test_deploy_reports_interrupt_and_timeout_for_unresponsive_port(
    fresh_cluster: Cluster, tmp_path: Path
) -> None:
    folder = Folder(fresh_cluster, tmp_path)
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nEXPOSE 8123\nCMD echo on localhost; httpd -f -p 127.0.0.1:8123\n"
    )
    with folder.start("deploy", "--name", "deaf") as process:
        try:
            assert process.stdout is not None
            assert any("8123/tcp" in line for line in process.stdout)
        finally:
            process.send_signal(signal.SIGINT)
        rest, _ = process.communicate()
    assert process.returncode == 130
    assert re.search(r"Interrupted.*web +1/1 +running", rest, re.DOTALL)

    output = folder.shoal("deploy", "--name", "deaf", "--timeout", "1", status=1)
    assert "is running, but did not respond within 1 s: 8123/tcp" in output
    assert "  | on localhost\n" in output
    assert "was not rolled back" in output
