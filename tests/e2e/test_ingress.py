"""HTTPS on every host: `shoal ingress` with a real Traefik, which runs on one of five hosts."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.e2e.cluster import ROOT, Cluster, container_of, pid_of
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

EDGE = "w1"


class Site[C: Cluster]:
    """The service `site` at https://site.test, with a task on the ingress host and on m1."""

    def __init__(self, cluster: C, ca: Path) -> None:
        self.cluster = cluster
        self.ca = ca

    def ingress(self, *words: str, status: int = 0) -> str:
        command = [
            *self.cluster.shoal,
            "ingress",
            "-H",
            self.cluster.hosts["m1"]["docker_host"],
        ]
        done = subprocess.run(
            [*command, *words], cwd=ROOT, capture_output=True, text=True, check=False
        )
        assert done.returncode == status, done.stderr
        return done.stdout + done.stderr

    def requests(self, service: str) -> str:
        manager = self.cluster.hosts["m1"]["docker_host"]
        command = [*self.cluster.shoal, "logs", "-H", manager, "--requests", service]
        return subprocess.run(
            command, cwd=ROOT, capture_output=True, text=True, check=True
        ).stdout

    def curl(self, *words: str, host: str = EDGE, url: str = "https://site.test") -> str:
        target = f"::{self.cluster.hosts[host]['address']}:"
        command = ["curl", "-sS", "-m", "30", "--noproxy", "*", "--connect-to", target]
        done = subprocess.run(
            [*command, "--cacert", self.ca, *words, url],
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout + done.stderr

    def both_tasks_answer(self) -> bool:
        answers = {self.curl() for _ in range(4)}
        return len(answers) == 2 and all(
            response.startswith("demo/web") for response in answers
        )

    def file(self, host: str) -> list[Path]:
        """List Traefik's files as the node's agent sees them."""
        run = f"/proc/{self.cluster.pids(host)['agent']}/root{self.cluster.run_directory(host)}"
        return list(Path(run).glob("payloads/*/traefik/*"))


@pytest.fixture(scope="module")
def site(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    found, program = (
        Site(cluster, tmp_path_factory.mktemp("ingress") / "ca.pem"),
        tool("traefik"),
    )
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
    elsewhere = [
        f"--constraint=node.hostname!={h}" for h in cluster.hosts if h not in (EDGE, "m1")
    ]
    cluster.docker(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name", "site", *elsewhere),
        *("--mode", "global", "--label", "shoal.ingress.host=site.test", "demo/web:1"),
    )
    try:
        refusal = found.ingress(
            "on", "--node-label", "edge=true", "--traefik", "/nosuch", status=1
        )
        assert f"{EDGE}: this host has no Traefik: install it as /nosuch" in refusal
        found.ingress("on", "--traefik", str(program))
        root = eventually(lambda: cluster.call("m1", "/shoal/v1/ingress/ca"), bool)
        found.ca.write_text(root["Certificate"])
        eventually(found.both_tasks_answer, bool)
        yield found
    finally:
        found.ingress("off")
        cluster.docker("m1", "service", "rm", "site")
        cluster.docker("m1", "node", "update", "--label-rm", "edge", EDGE)
        for name in ("site", "shoal-ingress"):
            eventually(partial(cluster.containers_of, name), lambda left: not left)
        cluster.docker(EDGE, "rmi", "-f", "localhost/shoal-ingress:empty", check=False)


def test_every_node_serves_https_and_only_ingress_node_has_the_key(site: Site) -> None:
    for host in site.cluster.hosts:
        answer = eventually(partial(site.curl, "-i", host=host), lambda a: "demo/web" in a)
        assert answer.startswith("HTTP/2 200")
        assert 'alt-svc: h3=":443"' in answer
        assert ["PRIVATE KEY" in file.read_text() for file in site.file(host)] == [True] * (
            host == EDGE
        )
    assert "Location: https://site.test/" in site.curl("-i", url="http://site.test")
    status = json.loads(site.ingress("status", "--json"))
    assert [node["Name"] for node in status["Hosts"] if node["State"] == "running"] == [EDGE]
    assert ["https://site.test", "site", "2"] in map(
        str.split, site.ingress("status").splitlines()
    )


def test_redirected_domain_gets_a_certificate_and_restarts_no_task(site: Site) -> None:
    label, update = "shoal.ingress.redirect-from", ("m1", "service", "update", "-d", "site")
    containers = site.cluster.containers_of("site")
    site.cluster.docker(*update, "--label-add", f"{label}=WWW.site.test")
    try:
        ask = partial(site.curl, "-o/dev/null", "-w%{http_code} %{redirect_url}")
        secure = partial(ask, url="https://www.site.test/a?b=1")
        eventually(secure, lambda answer: answer == "301 https://site.test/a?b=1")
        assert ask("-dx", url="http://www.site.test/a?b=1") == "308 https://site.test/a?b=1"
        assert site.cluster.containers_of("site") == containers
        assert "redirects to https://site.test" in site.ingress("status")
    finally:
        site.cluster.docker(*update, "--label-rm", label)


def test_an_update_loses_no_request(site: Site) -> None:
    update = ("service", "update", "-q", "--no-resolve-image", "--image", "demo/web:2")
    flags = ("--update-order", "start-first", "--update-monitor", "1s", "site")
    with ThreadPoolExecutor(1) as pool:
        updating = pool.submit(site.cluster.docker, "m1", *update, *flags)
        while not updating.done():
            answers = site.curl("--rate", "50/s", url="https://site.test/?[1-25]").splitlines()
            assert [response[:8] for response in answers] == ["demo/web"] * 25, answers
        updating.result()
    eventually(site.curl, lambda answer: answer.startswith("demo/web:2"))


@pytest.mark.slow
def test_routes_keep_working_and_updating_across_agent_restart(site: Site) -> None:
    cluster = site.cluster
    traefik, agent = pid_of(cluster, EDGE, "shoal-ingress"), cluster.pids(EDGE)["agent"]
    assert agent is not None
    os.kill(agent, signal.SIGKILL)
    cluster.docker(
        "m1",
        "service",
        "update",
        "-d",
        "--label-add",
        "shoal.ingress.host=site.test,new.test",
        "site",
    )

    def new_route() -> str:
        assert site.curl().startswith("demo/web")
        return site.curl(url="https://new.test")

    eventually(new_route, lambda answer: answer.startswith("demo/web"))
    assert pid_of(cluster, EDGE, "shoal-ingress") == traefik


@pytest.mark.slow
def test_task_keeps_running_until_traefik_with_stale_route_is_replaced(site: Site) -> None:
    cluster = site.cluster
    task = container_of(cluster, "m1", "site")
    traefik = container_of(cluster, EDGE, "shoal-ingress")
    cluster.docker(EDGE, "kill", "-s", "STOP", traefik)
    flags = ("--force", "--update-parallelism=0", "--update-order=stop-first")
    cluster.docker("m1", "service", "update", "-d", *flags, "site")

    def runs(host: str, container: str) -> bool:
        return bool(cluster.call(host, f"/containers/{container}/json")["State"]["Running"])

    eventually(partial(runs, "m1", task), lambda running: not running, 120, pause=0.5)
    log = cluster.log("m1")
    is_very_slow = '"seconds": 30.0, "event": "task not drained in time"' in log
    assert not runs(EDGE, traefik) or is_very_slow
    said = "replaces one that failed: Traefik did not load its new routes"
    eventually(lambda: str(cluster.call("m1", "/shoal/v1/ingress")), lambda text: said in text)
    eventually(site.both_tasks_answer, bool)


def test_traefik_has_cpu_priority(site: Site) -> None:
    traefik = container_of(site.cluster, EDGE, "shoal-ingress")
    details = site.cluster.call(EDGE, f"/containers/{traefik}/json")
    assert details["HostConfig"]["CpuShares"] > 1024


@pytest.mark.slow
def test_replaced_traefik_closes_keep_alive_connections(site: Site) -> None:
    cluster = site.cluster
    old = container_of(cluster, EDGE, "shoal-ingress")
    with closing(HTTPConnection(cluster.hosts[EDGE]["address"])) as client:

        def is_sent_away() -> bool:
            client.request("GET", "/", headers={"Host": "site.test"})
            with client.getresponse() as response:
                response.read()
                return response.will_close

        assert not is_sent_away()
        address = client.sock.getsockname()[0]
        site.ingress("on", "--traefik-arg", "accesslog=true")
        eventually(is_sent_away, bool)
    eventually(lambda: cluster.containers_on(EDGE, "shoal-ingress"), lambda now: old not in now)
    assert site.curl().startswith("demo/web")
    eventually(lambda: site.requests("site"), lambda lines: f"  {address}" in lines)
