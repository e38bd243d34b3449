"""A first trial: the README's Compose file and its commands for real servers.

The sandbox's hosts already run Shoal; `tests/machine` installs the package on bare ones. A
local image stands in for Docker Hub's, and the cluster's own CA signs the example domain.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from shoal.common.host.own_files import ROOT, source_digest
from tests.e2e.manual.images import load_small_images
from tests.e2e.manual.readme import COMPOSE_FILE, SERVER_COMMANDS
from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.ssh_hosts import Laptop, needs_ssh_hosts, ssh_hosts
from tests.systems.packages import checkout_files
from tests.tools import tool

pytestmark = [pytest.mark.root, needs_ssh_hosts, pytest.mark.timeout(1200)]

INSTALL, CREATE, DEPLOY = SERVER_COMMANDS
PYTHON = (ROOT / ".python-version").read_text().strip()
"""The laptop's version. uv takes it from the PATH, or else downloads it."""
DOMAIN = "shop.example.com"
DOCKERFILE = """FROM busybox
RUN mkdir /www && echo "first trial" >/www/index.html
EXPOSE 8000
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"""


@pytest.fixture
def installed(request, tmp_path: Path) -> Path:
    """Run the README's command in a copy of the checkout, delete that, and return `shoal`."""
    clone, tools, uv = tmp_path / "clone", tmp_path / "tools", Path(sys.prefix, "bin/uv")
    clone.mkdir()
    subprocess.run(["cp", "-a", "--parents", *checkout_files(), clone], cwd=ROOT, check=True)
    subprocess.run([uv, "venv", "-q", "-p", PYTHON, tools], check=True)
    # Not pinned: users have the pipx of the day.
    subprocess.run([uv, "pip", "install", "--system-certs", "-p", tools, "pipx"], check=True)
    if request.param == "uv":
        (tools / "bin/uv").symlink_to(uv)
    variables = {
        "PATH": f"{tools}/bin:{os.defpath}",
        "PIPX_HOME": f"{tmp_path}/pipx",
        "PIPX_BIN_DIR": f"{tmp_path}/bin",
        "XDG_DATA_HOME": f"{tmp_path}/share",
        "PIPX_MAN_DIR": f"{tmp_path}/share/man",
        "UV_SYSTEM_CERTS": "1",
    }
    subprocess.run(["sh", "-c", INSTALL], cwd=clone, env=os.environ | variables, check=True)
    shutil.rmtree(clone)
    (record,) = tmp_path.glob(
        f"pipx/venvs/shoal/lib/python{PYTHON}/site-packages/shoal-*/INSTALLER"
    )
    assert record.read_text().strip() == request.param
    subprocess.run([sys.executable, ROOT / "scripts/dashboard_bundle.py"], check=True)
    assert source_digest(record.parents[1]) == source_digest()  # what it would send to a host
    return tmp_path / "bin/shoal"


@pytest.mark.parametrize(
    ("installed", "count"),
    [pytest.param("pip", 3, marks=pytest.mark.slow, id="pip"), pytest.param("uv", 1, id="uv")],
    indirect=["installed"],
)
def test_installed_shoal_creates_a_cluster_and_deploys_on_https(installed, count, monkeypatch):
    tool("traefik")
    monkeypatch.delenv("PYTHONPATH", raising=False)
    with running_mesh(count, 0, bare=True) as hosts, ssh_hosts(hosts.plan) as laptop:
        (laptop.home / "bin/shoal").symlink_to(installed)
        found = laptop.run("sh", "-c", "command -v shoal").stdout.strip()
        assert installed.samefile(found)
        load_small_images(hosts)
        project = laptop.home / "shop"
        project.mkdir()
        compose, image = project / "compose.yaml", "image: nginx"
        compose.write_text(COMPOSE_FILE.replace(image, f"{image}\n    pull_policy: missing"))
        servers = [hosts.plan.host(name).address for name in hosts.hosts]

        logins = " ".join(f"root@{name}" for name in hosts.hosts)
        create = CREATE.replace("root@a root@b root@c", logins)
        assert f"{count} manager" in run_line(laptop, create, laptop.home)
        assert f"https://{DOMAIN}" in run_line(laptop, DEPLOY, project)
        assert all("demo/web" in visit(laptop, server) for server in servers)

        # As the file's comment suggests.
        assert "`build: .`" in COMPOSE_FILE
        compose.write_text(COMPOSE_FILE.replace(image, "build: ."))
        (project / "Dockerfile").write_text(DOCKERFILE)
        run_line(laptop, DEPLOY, project)
        assert visit(laptop, servers[0]) == "first trial\n"


def run_line(laptop: Laptop, line: str, directory: Path) -> str:
    done = laptop.run("sh", "-c", line, cwd=directory)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stderr + done.stdout


def visit(laptop: Laptop, server: str) -> str:
    """Return the page that a server answers with over HTTPS."""
    (laptop.home / "ca.crt").write_text(laptop.run("shoal", "ingress", "ca").stdout)
    route = "--noproxy", "*", "--resolve", f"{DOMAIN}:443:{server}"
    page = laptop.run("curl", "-fsS", "--cacert", "ca.crt", *route, f"https://{DOMAIN}")
    assert page.returncode == 0, page.stderr
    return page.stdout
