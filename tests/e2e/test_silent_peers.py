"""Without a manager, a node stops using a silent peer, and ends its connections to it.

The test opens the sockets itself, inside the tasks' network namespaces.
"""

import json
import os
import select
import signal
import socket
import time
from contextlib import ExitStack
from functools import partial

import pytest

from shoal.common.linux.netns import in_namespace
from tests.e2e.cluster import Cluster, pid_of, vip_of
from tests.e2e.examples.example import Example
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]
PATIENCE = 60
HOSTS = ("m1", "w1", "w2")
PORT = 7000
SILENT = "node does not answer through VXLAN"


def service(name, deploy, **keys):
    labels = {
        f"traefik.http.routers.{name}.rule": f"Host(`{name}.test`)",
        f"traefik.http.routers.{name}.entrypoints": "web",
        f"traefik.http.services.{name}.loadbalancer.server.port": "80",
    }
    server = "mkdir /www; hostname >/www/index.html; exec httpd -f -h /www"
    return {
        "image": "busybox",
        "command": ["sh", "-c", server],
        "stop_signal": "KILL",
        "deploy": {**deploy, "labels": labels},
        **keys,
    }


def pinned(name, host, published):
    placement = {"placement": {"constraints": [f"node.hostname=={host}"]}}
    return service(name, ports=[f"{published}:{PORT}"], deploy=placement)


PROJECT = {
    "services": {
        "web": service("web", hostname="{{.Node.Hostname}}", deploy={"mode": "global"}),
        "far": pinned("far", "m1", 7001),
        "near": pinned("near", "w1", 7002),
        "other": pinned("other", "w2", 7003),
    }
}


class Site:
    """An app on three nodes, seen from w1."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self._stack = stack
        tasks = zip(("far", "near", "other"), HOSTS, strict=True)
        self._pids = {name: pid_of(cluster, host, f"site_{name}") for name, host in tasks}
        self._pids |= {host: pid_of(cluster, host, "site_web") for host in HOSTS}
        self.vips = {
            n: vip_of(cluster, f"site_{n}", "site_default") for n in PROJECT["services"]
        }
        self._listeners = {name: self._socket(name) for name in ("far", "near", "other")}
        for listener in self._listeners.values():
            listener.bind(("", PORT))
            listener.listen()

    def _socket(self, task=None, kind=socket.SOCK_STREAM):
        with ExitStack() as inside:
            if task is not None:
                namespace = inside.enter_context(open(f"/proc/{self._pids[task]}/ns/net"))
                inside.enter_context(in_namespace(namespace.fileno()))
            made = self._stack.enter_context(socket.socket(type=kind))
        made.settimeout(PATIENCE)
        return made

    def connect(self, client, server, address=None):
        """Return both ends of a connection. The client None is outside the cluster."""
        opened = self._socket(client)
        opened.connect(address or (self.vips[server], PORT))
        return opened, self._stack.enter_context(self._listeners[server].accept()[0])

    def udp_flow_to(self, host):
        """Return a function that sends from one port to the virtual IP, and names the host."""
        receivers = {name: self._socket(name, socket.SOCK_DGRAM) for name in HOSTS}
        for receiver in receivers.values():
            receiver.bind(("", PORT))

        def send(sender):
            sender.sendto(b"?", (self.vips["web"], PORT))
            ready = select.select(list(receivers.values()), [], [], 1)[0]
            return {n for n, end in receivers.items() if end in ready and end.recv(1)}

        new_sender = partial(self._socket, "near", socket.SOCK_DGRAM)
        return partial(send, eventually(new_sender, lambda s: send(s) == {host}, PATIENCE))

    def published(self, host, port):
        return self.cluster.hosts[host]["address"], port

    def unfinished_request(self):
        """Return a visitor whose request has reached `far` through the ingress of w1."""
        visitor = self._socket()
        visitor.connect(self.published("w1", 80))
        visitor.sendall(b"GET /cgi-bin/slow HTTP/1.1\r\nHost: far.test\r\n\r\n")
        return visitor

    def replicas(self):
        """Return who answers through the ingress and through the virtual IP; "" for nobody."""
        ways = ((None, self.published("w1", 80)), ("near", (self.vips["web"], 80)))
        return [{self._answer(*way) for _ in range(25)} for way in ways]

    def _answer(self, task, address):
        with self._socket(task) as client:
            client.settimeout(0.5)
            try:
                client.connect(address)
                client.sendall(b"GET / HTTP/1.0\r\nHost: web.test\r\n\r\n")
                with client.makefile() as response:
                    return response.read().partition("\n\n")[2].strip()
            except OSError:
                return ""

    def await_replicas(self, *hosts):
        eventually(self.replicas, lambda found: found == [{*hosts}] * 2, PATIENCE)


@pytest.fixture
def site(images, tmp_path):
    example = Example(Cluster(f"sp{os.getpid() % 100000}"), tmp_path / "site")
    example.folder.mkdir()
    try:
        example.cluster.up(1, 2)
        example.cluster.load("busybox-latest")
        example.shoal("ingress", "on", "--traefik", str(tool("traefik")))
        # `shoal deploy` would wait for the published ports, at which nothing listens yet.
        stack = ("stack", "deploy", "--resolve-image=never", "-c-", "site")
        example.cluster.docker("m1", *stack, stdin=json.dumps(PROJECT))
        for name in PROJECT["services"]:
            example.cluster.await_running("m1", f"site_{name}", 3 if name == "web" else 1)
        with ExitStack() as sockets:
            site = Site(example.cluster, sockets)
            site.await_replicas(*HOSTS)
            yield site
    finally:
        example.cluster.sandbox("down")


def ended(sockets):
    """Return the names of the sockets whose program would stop waiting."""
    ready = select.select(list(sockets.values()), [], [], 0)[0]
    return {name for name, end in sockets.items() if end in ready}


def start_slow_page(cluster):
    container = next(iter(cluster.containers_on("m1", "site_far")))
    script = r"printf '#!/bin/sh\ntouch /asked; sleep 999\n' >slow; chmod +x slow"
    cluster.docker(
        "m1", "exec", container, "sh", "-c", f"mkdir /www/cgi-bin; cd /www/cgi-bin; {script}"
    )
    return lambda: cluster.run("m1", "exec", container, "test", "-e", "/asked").returncode == 0


def test_node_avoids_a_silent_manager_and_ends_connections_to_it(site, pytestconfig):
    """Only the long form waits half a minute for the connections to end."""
    cluster = site.cluster
    is_asked = start_slow_page(cluster)
    waiting = {
        "client of a virtual IP": site.connect("near", "far")[0],
        "server of a lost client": site.connect("far", "near")[1],
        "client of a published port": site.connect("near", "far", site.published("w1", 7001))[
            0
        ],
        "outside client": site.connect(None, "far", site.published("w1", 7001))[0],
        "server of a forwarded client": site.connect(None, "near", site.published("m1", 7002))[
            1
        ],
        "visitor": site.unfinished_request(),
    }
    client, server = site.connect("near", "other")
    send_udp = site.udp_flow_to("m1")
    eventually(is_asked, bool, PATIENCE)

    cluster.sandbox("link", "m1", "down")
    cut_at = time.monotonic()
    site.await_replicas("w1", "w2")
    assert send_udp() in ({"w1"}, {"w2"})
    assert not ended(waiting) or time.monotonic() - cut_at > 28
    if not pytestconfig.getoption("full"):
        return

    eventually(lambda: ended(waiting), lambda names: names == waiting.keys(), PATIENCE)
    assert waiting["visitor"].recv(100).startswith(b"HTTP/1.1 502")
    client.sendall(b"idle")
    assert server.recv(100) == b"idle"

    silences = cluster.log("w1").count(SILENT)
    cluster.kill_agent("w1")
    eventually(lambda: cluster.log("w1").count(SILENT), lambda count: count > silences)
    site.await_replicas("w1", "w2")
    cluster.sandbox("link", "m1", "up")
    site.await_replicas(*HOSTS)


@pytest.mark.slow
def test_loss_stalls_and_restarts_move_no_route(site):
    cluster = site.cluster
    client, server = site.connect("near", "other")
    before = {host: cluster.log(host).count(SILENT) for host in HOSTS}

    def visit_for(seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            site.replicas()

    cluster.sandbox("link", "w2", "loss", "3")
    visit_for(20)
    cluster.sandbox("link", "w2", "up")
    for host in ("w1", "w2"):
        agent = cluster.pids(host)["agent"]
        os.kill(agent, signal.SIGSTOP)
        try:
            visit_for(3)
        finally:
            os.kill(agent, signal.SIGCONT)
        cluster.kill_agent(host)
        visit_for(3)

    assert {host: cluster.log(host).count(SILENT) for host in HOSTS} == before
    client.sendall(b"idle")
    assert server.recv(100) == b"idle"
