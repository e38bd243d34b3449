"""`shoal dns` on a sandbox, with a real Knot on its network."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.servers.acme_server import Pebble
from tests.servers.knot import ZONE, Knot
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]

WILDCARD = f"*.{ZONE}"


@pytest.fixture
def pair() -> Iterator[Cluster]:
    found = Cluster(f"dns{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def knot(pair: Cluster) -> Iterator[Knot]:
    with closing(Knot(pair.machine_address)) as started:
        started.start()
        yield started


def shoal(cluster: Cluster, verb: str, *words: str, status: int = 0) -> str:
    command = [*cluster.shoal, verb, "-H", cluster.hosts["m1"]["docker_host"], *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    print("$ shoal", verb, *words, f"\n{done.stdout}{done.stderr}")  # noqa: T201 - for -s
    assert done.returncode == status, done.stderr
    return done.stdout + done.stderr


def connect(cluster: Cluster, knot: Knot) -> None:
    flags = ("--provider", "rfc2136", "--server", knot.server, "--key-file", str(knot.key_file))
    shoal(cluster, "dns", "connect", ZONE, *flags)


def test_records_follow_a_drain_and_leave_the_zone_as_it_was(pair: Cluster, knot: Knot) -> None:
    before, (m1, w1) = knot.records(), (pair.hosts[host]["address"] for host in ("m1", "w1"))
    shoal(pair, "ingress", "on", "--traefik", str(tool("traefik")))
    connect(pair, knot)
    shoal(pair, "dns", "add", ZONE, WILDCARD)
    assert knot.ask(ZONE) == knot.ask(f"shop.{ZONE}") == {m1, w1}
    pair.docker("m1", "node", "update", "--availability", "drain", "w1")
    eventually(partial(knot.ask, ZONE), lambda found: found == {m1})
    shoal(pair, "dns", "rm", ZONE, WILDCARD)
    assert knot.records() == before


@pytest.mark.slow
def test_wildcard_take_over_pause_and_a_dead_node(
    pair: Cluster, knot: Knot, tmp_path: Path
) -> None:
    (m1, w1), old = (pair.hosts[host]["address"] for host in ("m1", "w1")), f"old.{ZONE}"
    connect(pair, knot)
    assert "shoal ingress on" in shoal(pair, "dns", "add", WILDCARD, status=1)
    with closing(Pebble(tmp_path, knot.address, m1, 80)) as pebble:
        pebble.start(knot.server)
        authority = ("--acme-directory", pebble.directory, "--acme-ca", str(pebble.ca_file))
        shoal(pair, "ingress", "on", "--traefik", str(tool("traefik")), *authority)
        listed = partial(pair.call, "m1", "/shoal/v1/ingress/certificates")
        eventually(listed, lambda rows: rows and rows[0]["Source"] == "acme", seconds=120)
    assert "--take-over" in shoal(pair, "dns", "add", old, status=1)
    assert f"{old}. 3600 A 198.51.100.7" in shoal(pair, "dns", "add", old, "--take-over")
    assert m1 in knot.ask(old)

    eventually(partial(knot.ask, old), lambda found: found == {m1, w1}, seconds=120)
    shoal(pair, "dns", "pause")
    pair.sandbox("kill", "w1")
    problems = partial(pair.call, "m1", "/shoal/v1/problems")
    eventually(problems, lambda found: any("Out of date" in p["Reason"] for p in found))
    assert knot.ask(old) == {m1, w1}
    shoal(pair, "dns", "resume")
    assert knot.ask(old) == knot.ask(f"shop.{ZONE}") == {m1}
    shown = shoal(pair, "dns", "ls") + shoal(pair, "audit") + shoal(pair, "dns", "ls", "--json")
    assert knot.secret not in shown
    assert "stay" in shoal(pair, "dns", "disconnect", ZONE)
    assert knot.ask(old) == {m1}
