"""Canary releases with real Traefik and real tasks."""

import json
import re
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from shoal.model.canary.records import CANDIDATE_OF_LABEL
from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

EDGE = "w1"
# Version `bad` starts and listens, and answers 500 to every request.
SERVER = r"""
mkdir -p /tmp/www/cgi-bin; cd /tmp/www/cgi-bin
echo '#!/bin/sh' >index.cgi; chmod +x index.cgi
if [ $$VERSION = bad ]; then
    printf '%s\n' 'echo no such table >&2' 'printf "Status: 500 Error\r\n\r\n"' >>index.cgi
else
    printf '%s\n' 'printf "Content-Type: text/plain\r\n\r\n"' "echo $$VERSION" >>index.cgi
fi
echo started; exec httpd -f -p 80 -h /tmp/www
"""


def deploy(folder: Folder, version: str, *flags: str, status: int = 0) -> str:
    web = {
        "image": "demo/web:1",
        "init": True,
        "command": ["sh", "-c", SERVER],
        "environment": {"VERSION": version},
        "x-shoal-domain": "canary.test:80",
        "deploy": {"update_config": {"order": "start-first", "monitor": "1s"}},
    }
    document = {"name": "canary", "services": {"web": web}}
    (folder.path / "compose.yaml").write_text(json.dumps(document))
    return folder.shoal("deploy", *flags, status=status)


def ask(cluster: Cluster, path: str = "/") -> str:
    address, trust = cluster.hosts[EDGE]["address"], ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.check_hostname, trust.verify_mode = False, ssl.CERT_NONE
    with closing(HTTPSConnection(address, context=trust, timeout=60)) as connection:
        connection.request("GET", path, headers={"Host": "canary.test"})
        response = connection.getresponse()
        return f"{response.status} {response.read().decode().strip()}"


def services(cluster: Cluster) -> list[str]:
    return cluster.docker(
        "m1", "service", "ls", "-f=name=canary_", "--format={{.Name}}"
    ).split()


def tasks(cluster: Cluster) -> list[str]:
    return cluster.docker("m1", "service", "ps", "-q", "canary_web").split()


@pytest.fixture
def folder(cluster: Cluster, tmp_path: Path) -> Iterator[Folder]:
    found = Folder(cluster, tmp_path, "m1")
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
    try:
        found.shoal("ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}")
        yield found
    finally:
        found.shoal("ingress", "off")
        found.shoal("app", "rm", "--yes", "canary")
        cluster.docker("m1", "node", "update", "--label-rm", "edge", EDGE)
        eventually(partial(cluster.containers_of, "shoal-ingress"), lambda left: not left)
        cluster.docker(EDGE, "rmi", "-f", "localhost/shoal-ingress:empty", check=False)


def test_bad_version_is_rolled_back_and_a_preview_is_promoted(folder: Folder) -> None:
    cluster = folder.cluster
    deploy(folder, "1")
    old_tasks = tasks(cluster)

    with ThreadPoolExecutor(20) as pool:
        deploying, requests = pool.submit(deploy, folder, "bad", status=1), []
        while not deploying.done():
            requests.append(pool.submit(ask, cluster))
            time.sleep(0.1)  # the rate of the load
    output = deploying.result()
    assert {request.result() for request in requests} == {"200 1"}
    assert re.search(r"\d+ of \d+ (GET requests|probes) failed on the new version", output)
    assert "no such table" in output
    assert tasks(cluster) == old_tasks
    eventually(partial(services, cluster), lambda names: names == ["canary_web"])

    output = deploy(folder, "2", "--preview")
    (query,) = set(re.findall(r"https://canary\.test(/\?shoal-preview=\w+)", output))
    assert ask(cluster, query) == "200 2"
    assert (ask(cluster), tasks(cluster)) == ("200 1", old_tasks)
    assert "web-canary.1" in folder.shoal("logs", "canary")
    ((host, name),) = (
        (host, name)
        for host in cluster.hosts
        for name in cluster.docker(host, "ps", "-q", f"-flabel={CANDIDATE_OF_LABEL}").split()
    )
    cluster.docker(host, "exec", name, "ls", "/.dockerenv")
    folder.shoal("promote", "canary")
    assert ask(cluster) == "200 2"
    eventually(partial(services, cluster), lambda names: names == ["canary_web"])
