"""`shoal ingress upgrade` on a cluster of 0.3.0 that runs Traefik from a loaded image."""

import shutil
import subprocess
from pathlib import Path

import pytest

from shoal.model.ingress.traefik_source import OFFICIAL_IMAGE, PROXY_SERVICE
from tests.e2e.cluster import ROOT, container_of
from tests.e2e.host_registry import registry_on
from tests.e2e.images.program_image import libraries_of
from tests.e2e.load import Load
from tests.e2e.test_ingress import Site
from tests.polling import eventually
from tests.tools import tool
from tests.unit.agent.images.crafting import config_of, docker_archive
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import Version, earlier

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

OLD_IMAGE = "traefik:v3.7"
_ROUTE = "--label=traefik.http.routers.site"


@pytest.fixture
def site(third: Version, archive: Path, tmp_path: Path):
    """A manager and a worker of 0.3.0. Only the worker runs Traefik."""
    with release_sandbox(third, 1, 1) as cluster:
        cluster.load("demo-web-1")
        cluster.docker("w1", "load", "-i", str(archive))
        cluster.docker("m1", "node", "update", "--label-add=edge=true", "w1")
        cluster.docker(
            *("m1", "service", "create", "-d", "--no-resolve-image", "--name=site"),
            *("--label=traefik.enable=true", f"{_ROUTE}.rule=PathPrefix(`/`)"),
            *(f"{_ROUTE}.entrypoints=http", "demo/web:1"),
        )
        found = Site(cluster, tmp_path / "ca.pem")
        found.ingress("on", "--node-label=edge=true", "--traefik=image")
        eventually(lambda: cluster.get("w1", 80), lambda page: "demo/web" in page)
        yield found


@pytest.fixture
def archive(tmp_path: Path):
    """An image of this machine's Traefik, as `docker save` writes it."""
    program, file = tool("traefik"), tmp_path / "traefik.tar"
    libc = libraries_of(Path("/bin/true"))
    layer = subprocess.check_output(["tar", "-ch", *libc, "-C", program.parent, program.name])
    config = config_of(layer, Entrypoint=[f"/{program.name}"], Cmd=None)
    file.write_bytes(docker_archive(layer, tags=(OLD_IMAGE,), config=config))
    yield file
    shutil.rmtree(tmp_path)  # with the registry's copy, over 500 MB


@pytest.fixture
def pinned_image(site: Site, archive: Path, tmp_path: Path) -> str:
    """A reference by digest, which only the stopped registry can resolve."""
    with registry_on(site.cluster, "w1", tmp_path) as registry:
        name, digest = f"{registry}/traefik:v3.7.99", tmp_path / "digest"
        command = ["ip", "netns", "exec", site.cluster.hosts["w1"]["netns"], "skopeo", "copy"]
        command += ["--dest-tls-verify=false", f"--digestfile={digest}"]
        command += ["--dest-compress-format=gzip", "--dest-compress-level=0"]
        subprocess.run([*command, f"docker-archive:{archive}", f"docker://{name}"], check=True)
    return f"{name}@{digest.read_text()}"


@pytest.fixture
def today():
    """A copy of the working tree, whose pin the test can change."""
    with earlier("HEAD") as version:
        ignored = shutil.ignore_patterns("__pycache__", "node_modules")
        for package in ("agent", "manager", "proto", "shoal"):
            copy = version.python.parents[2] / package
            shutil.copytree(ROOT / package, copy, ignore=ignored, dirs_exist_ok=True)
        yield version


def test_upgrade_replaces_traefik_without_losing_a_request(today, site, pinned_image, tmp_path):
    cluster = site.cluster
    module = today.python.parents[2] / "shoal/model/ingress/traefik_source.py"
    module.write_text(module.read_text().replace(OFFICIAL_IMAGE, pinned_image))
    old = cluster.containers_on("w1", PROXY_SERVICE)

    upgrade_directly(cluster, today)

    with Load(cluster.hosts["w1"]["address"], 80, pause=0.2) as load:
        assert "Run `shoal ingress upgrade`" in site.ingress("on")
        assert f"Rolled back to {OLD_IMAGE}." in site.ingress("upgrade", status=1)
        assert "Run `shoal ingress upgrade`" in site.ingress("on")
        assert cluster.containers_on("w1", PROXY_SERVICE) == old
        with registry_on(cluster, "w1", tmp_path):
            site.ingress("upgrade")
        new = eventually(
            lambda: cluster.containers_on("w1", PROXY_SERVICE), old.keys().isdisjoint
        )
        load.await_answers(20)
    assert load.failures == {}
    traefik = container_of(cluster, "w1", PROXY_SERVICE)
    assert cluster.docker("w1", "inspect", "-f", "{{.Config.Image}}", traefik) == pinned_image

    site.ingress("upgrade")
    assert "shoal ingress upgrade" not in site.ingress("on")
    assert cluster.containers_on("w1", PROXY_SERVICE) == new
