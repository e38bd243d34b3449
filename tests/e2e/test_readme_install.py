"""A first trial: the README's install command, `cluster create` over ssh, and an app on HTTPS.

The sandbox's hosts already run Shoal; `tests/machine` installs the package on bare ones.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from shoal.common.host.own_files import ROOT, source_digest
from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.packages import checkout_files
from tests.tools import tool

pytestmark = [needs_ssh_hosts, pytest.mark.release, pytest.mark.timeout(1200)]

DOMAIN = "shop.example.com"
DOCKERFILE = """FROM busybox
RUN mkdir /www && echo "first trial" >/www/index.html
EXPOSE 8000
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"""


@pytest.fixture(params=["pip", "uv"])
def installed(request, tmp_path: Path) -> Path:
    """Run the README's command in a copy of the checkout, delete that, and return `shoal`."""
    clone, tools, uv = tmp_path / "clone", tmp_path / "tools", Path(sys.prefix, "bin/uv")
    clone.mkdir()
    subprocess.run(["cp", "-a", "--parents", *checkout_files(), clone], cwd=ROOT, check=True)
    subprocess.run([uv, "venv", "-q", "-p", sys.executable, tools], check=True)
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
    (line,) = re.findall(r"^pipx install .*", (ROOT / "README.md").read_text(), re.MULTILINE)
    subprocess.run(["sh", "-c", line], cwd=clone, env=os.environ | variables, check=True)
    shutil.rmtree(clone)
    (record,) = tmp_path.glob("pipx/venvs/shoal/lib/*/site-packages/shoal-*/INSTALLER")
    assert record.read_text().strip() == request.param
    subprocess.run([sys.executable, ROOT / "scripts/dashboard_bundle.py"], check=True)
    assert source_digest(record.parents[1]) == source_digest()  # what it would send to a host
    return tmp_path / "bin/shoal"


def test_installed_shoal_creates_a_cluster_and_deploys_on_https(installed, monkeypatch):
    tool("traefik")
    monkeypatch.delenv("PYTHONPATH", raising=False)
    with running_mesh(1, 1, bare=True) as hosts, ssh_hosts(hosts.plan) as laptop:
        (laptop.home / "bin/shoal").symlink_to(installed)
        found = laptop.run("sh", "-c", "command -v shoal").stdout.strip()
        assert installed.samefile(found)
        project = laptop.home / "shop"
        project.mkdir()
        (project / "Dockerfile").write_text(DOCKERFILE)

        assert "1 manager and 1 worker" in laptop.shoal("cluster", "create", "m1", "ubuntu@w1")
        assert f"https://{DOMAIN}" in laptop.shoal("deploy", "--domain", DOMAIN, cwd=project)

        (laptop.home / "ca.crt").write_text(laptop.run("shoal", "ingress", "ca").stdout)
        route = "--noproxy", "*", "--resolve", f"{DOMAIN}:443:{hosts.plan.host('m1').address}"
        page = laptop.run("curl", "-sS", "--cacert", "ca.crt", *route, f"https://{DOMAIN}")
        assert page.stdout == "first trial\n", page.stderr
