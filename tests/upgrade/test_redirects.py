"""A redirect waits until no node runs 0.4, and the site survives a node that goes back."""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.test_ingress import Site
from tests.polling import eventually
from tests.tools import tool
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, take
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.release, pytest.mark.timeout(600)]

WEB = {
    "image": "demo/web:1",
    "pull_policy": "never",
    "stop_signal": "KILL",
    "x-shoal-domain": "site.test:80",
    "deploy": {"update_config": {"monitor": "1ms"}},
}


@pytest.fixture
def site(fourth: Version, tmp_path: Path) -> Iterator[Site]:
    """A manager and a worker of 0.4.0, with the ingress on both."""
    with release_sandbox(fourth, 1, 1) as cluster:
        cluster.load("demo-web-1")
        found = Site(cluster, tmp_path / "ca.pem")
        found.ingress("on", "--traefik", str(tool("traefik")))
        root = eventually(lambda: cluster.call("m1", "/shoal/v1/ingress/ca"), bool)
        found.ca.write_text(root["Certificate"])
        yield found


def test_redirect_needs_all_nodes_upgraded(site: Site, fourth: Version, tmp_path: Path) -> None:
    cluster, file = site.cluster, tmp_path / "compose.yaml"

    def deploy(web: dict, client: Version = TODAY) -> tuple[int, str]:
        file.write_text(json.dumps({"services": {"web": web}}))
        command = (client.shoal, "deploy", "-H", cluster.hosts["m1"]["docker_host"], "--yes")
        done = subprocess.run(
            [*command, "--name=site", f"--file={file}"],
            capture_output=True,
            text=True,
            check=False,
        )
        return done.returncode, done.stdout + done.stderr

    def await_page(domain: str) -> None:
        for host in cluster.hosts:
            ask = partial(site.curl, "--location", host=host, url=f"https://{domain}")
            eventually(ask, lambda page: page.startswith("demo/web"))

    assert deploy(WEB)[0] == 0
    redirecting = WEB | {"x-shoal-redirect-from": "www.site.test"}
    for host, refusal in (("m1", "redirect-from: unknown key"), ("w1", "upgrade w1")):
        status, output = deploy(redirecting)
        assert (status, refusal in output) == (1, True), output
        take(cluster, host, TODAY, manager="m1")
    eventually(partial(deploy, redirecting), lambda result: result[0] == 0)
    await_page("www.site.test")

    take(cluster, "w1", fourth, manager="m1")
    await_page("www.site.test")
    take(cluster, "m1", fourth, manager="m1")
    await_page("site.test")
    status, output = deploy(WEB, fourth)
    assert status == 0, output
    await_page("site.test")
    check_no_daemon_failed(cluster)
