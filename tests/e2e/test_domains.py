"""Domains of the dashboard and of an app, with a real Traefik and certificates from Pebble.

This file has its own cluster, because it creates an ACME account and kills a manager. Its
hosts have no route to a DNS server.
"""

import asyncio
import json
import os
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from yarl import URL

from shoal.common.outbound.http_client import public_tls_context
from tests.e2e.cluster import ROOT, Cluster
from tests.integration.access.oidc_provider import oidc_provider
from tests.polling import eventually, until
from tests.servers.acme_server import Pebble
from tests.servers.tls_authority import TlsAuthority
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

DASHBOARD, SHOP = "shoal.example.com", "shop.example.com"


class Site:
    """Three managers. Traefik runs on `edge`, and sends the dashboard's requests to `first`."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.folder = folder
        nodes = sorted(cluster.call("m1", "/nodes"), key=lambda node: node["ID"])
        self.first, _, self.edge = (node["Description"]["Hostname"] for node in nodes)
        self.address = cluster.hosts[self.edge]["address"]
        self.root = folder / "root.pem"

    def shoal(self, *words: str, status: int = 0, stdin: str = "") -> str:
        """Run a command at the manager `edge`; return its output, or all of it on failure."""
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        command = [*self.cluster.shoal, *words, "-H", self.socket]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=environment,
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr * bool(status)

    @property
    def socket(self) -> str:
        return self.cluster.hosts[self.edge]["docker_host"]

    def ask(self, url: str, body: Any = None, *options: str, host: str = "") -> tuple[int, str]:
        """Request a URL as a visitor who trusts only Pebble: this machine, or a host."""
        inside = ["ip", "netns", "exec", self.cluster.hosts[host]["netns"]] if host else []
        command = [*inside, "curl", "-s", "-m", "60", "--noproxy", "*", "--cacert", self.root]
        command += ["--connect-to", f"::{self.address}:", "-w", "%{redirect_url}%{http_code}"]
        command += ["--json", json.dumps(body)] if body is not None else []
        done = subprocess.run(
            [*command, *options, url], capture_output=True, text=True, check=False
        )
        return int(done.stdout[-3:]), done.stdout[:-3]

    def log_in(self, *options: str, host: str = "", **proof: str) -> tuple[int, str]:
        return self.ask(f"https://{DASHBOARD}/auth/login", proof, *options, host=host)

    def code(self) -> str:
        url = URL(json.loads(self.shoal("dashboard", "--json"))["url"])
        assert str(url.origin()) == f"https://{DASHBOARD}"
        return URL(url.fragment).query["code"]


@pytest.fixture(scope="module")
def site(images: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    cluster = Cluster(f"dom{os.getpid() % 100000}")
    try:
        cluster.up(3, 0)
        cluster.load("demo-web-1")
        found = Site(cluster, tmp_path_factory.mktemp("domains"))
        cluster.docker("m1", "node", "update", "--label-add", "edge=true", found.edge)
        with closing(
            Pebble(found.folder, cluster.machine_address, found.address, 80)
        ) as pebble:
            pebble.start()
            found.root.write_text(pebble.root())
            found.shoal(
                *("ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}"),
                *("--acme-directory", pebble.directory, "--acme-ca", str(pebble.ca_file)),
            )
            found.shoal("dashboard", "--no-open", "--domain", f"https://{DASHBOARD.upper()}/")
            methods = f"https://{DASHBOARD}/auth/methods"
            eventually(lambda: found.ask(methods), lambda got: got[0] == 200, seconds=180)
            yield found
    finally:
        cluster.sandbox("down")


def test_sign_in_link_of_another_manager_works_once_and_opens_streams(site: Site) -> None:
    code = site.code()
    assert site.log_in("-HOrigin: https://shop.example.com", code=code)[0] == 403
    status, session = site.log_in(f"-HOrigin: https://{DASHBOARD}", code=code)
    assert (status, site.log_in(code=code)[0]) == (200, 401)

    async def nodes() -> list[Any]:
        async with (
            aiohttp.ClientSession() as http,
            http.ws_connect(
                f"wss://{site.address}/stream",
                ssl=public_tls_context(str(site.root)),
                server_hostname=DASHBOARD,
                headers={"Host": DASHBOARD},
                origin=f"https://{DASHBOARD}",
            ) as stream,
        ):
            connection = stream.get_extra_info("socket")
            await stream.send_json({"token": json.loads(session)["token"], "path": "/nodes"})
            assert (await stream.receive_json())["status"] == 200
            body = b"".join([message.data async for message in stream])
        # aiohttp does not await TLS's shutdown.
        await until(
            connection.fileno, lambda descriptor: descriptor < 0, seconds=None, pause=0.05
        )
        return json.loads(body)

    assert len(asyncio.run(nodes())) == 3


def test_failed_logins_are_counted_for_the_visitor_not_the_ingress(site: Site) -> None:
    forged = (f"-HX-Forwarded-For: 192.0.2.{number}" for number in range(200))
    guess = {"name": "ann", "password": "wrong"}
    eventually(
        lambda: site.log_in(next(forged), **guess)[0], lambda got: got == 429, seconds=180
    )
    assert site.log_in(host=site.first, **guess)[0] == 401


def test_single_sign_on_returns_to_the_domain(site: Site) -> None:
    authority, tls = TlsAuthority(site.folder), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.sign("provider", address=site.cluster.machine_address))
    with oidc_provider(site.cluster.machine_address, tls) as provider:
        provider.claims = {"groups": ["staff"]}
        issuer = (f"--issuer={provider.url}", f"--ca={authority.file}", "--viewer=staff")
        site.shoal(
            "access", "oidc", *issuer, "--client-id=shoal", "--client-secret", stdin="hush"
        )
        start = f"https://{DASHBOARD}/auth/oidc"
        started = json.loads(
            eventually(lambda: site.ask(start, {}), lambda got: got[0] == 200)[1]
        )
        visit = ["curl", "-s", "--noproxy", "*", "--cacert", authority.file, started["url"]]
        callback = subprocess.check_output([*visit, "-w", "%{redirect_url}"], text=True)
        assert callback.startswith(f"https://{DASHBOARD}/auth/oidc/callback?")
        query = URL(site.ask(callback)[1].partition("#")[2]).query
        status, session = site.log_in(ticket=started["ticket"], **query)
    assert (status, json.loads(session)["role"]) == (200, "viewer")


def test_new_app_gets_and_loses_a_domain_with_a_trusted_certificate(site: Site) -> None:
    token = json.loads(site.log_in(code=site.code())[1])["token"]
    signed_in = f"-HAuthorization: Bearer {token}"
    new, body = f"https://{DASHBOARD}/api/shoal/v1/apps/shop/new", {"Image": "demo/web:1"}
    preview = json.loads(site.ask(f"{new}/preview", body, signed_in)[1])
    assert ("service", "create") in [(one["Kind"], one["Action"]) for one in preview["Changes"]]
    events = site.ask(new, body, signed_in, "-m300")[1].splitlines()
    assert json.loads(events[-1])["Verdict"]["Succeeded"], events

    refusal = site.shoal("domain", "add", "-a", "shop", DASHBOARD, status=1)
    assert "belongs to the dashboard" in refusal
    assert "does not resolve yet" in site.shoal(
        "domain", "add", "-a", "shop", f"https://{SHOP}/"
    )
    eventually(
        lambda: site.ask(f"https://{SHOP}"), lambda got: "demo/web" in got[1], seconds=180
    )
    (row,) = json.loads(site.shoal("domain", "ls", "-a", "shop", "--json"))
    assert (row["Source"], row["Certificate"]["Source"]) == ("domain add", "acme")
    site.shoal("domain", "rm", "-a", "shop", SHOP)
    eventually(lambda: site.ask(f"http://{SHOP}")[0], lambda got: got == 404)
    assert [row.split()[-1] for row in site.shoal("history", "shop").splitlines()[1:]] == [
        f"root@{site.edge}"
    ] * 3


def test_containers_of_docker_run_are_listed_without_tasks(site: Site) -> None:
    site.cluster.docker(
        site.first, "run", "-d", "--name=own", "-p127.0.0.1:81:80", "demo/web:1"
    )
    path = "/shoal/v1/containers"
    found = eventually(
        lambda: site.cluster.call(site.edge, path), lambda got: got and not got["Notices"]
    )
    assert [(one["Name"], one["NodeName"], one["Ports"]) for one in found["Containers"]] == [
        ("own", site.first, ["127.0.0.1:81->80/tcp"])
    ]


@pytest.mark.slow
def test_dashboard_outlives_its_first_manager(site: Site) -> None:
    token = json.loads(site.log_in(code=site.code())[1])["token"]
    site.cluster.sandbox("kill", site.first)
    nodes = (f"https://{DASHBOARD}/api/nodes", None, "-m15", f"-HAuthorization: Bearer {token}")
    eventually(lambda: site.ask(*nodes), lambda got: got[0] == 200, seconds=180)
