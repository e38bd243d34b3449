"""Managers that answer what a laptop asks when it connects, and stand in for ssh logins."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
from aiohttp import web

from shoal.cli.client import command
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, edit_clusters
from shoal.model.errors import Unavailable


@dataclass
class FakeCluster:
    """`nodes` has the role and the IP address of each node, by its name."""

    id: str
    nodes: dict[str, tuple[str, str]]
    recreation: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    error: str = ""
    answers: dict[str, object] = field(default_factory=dict)
    requests: list[str] = field(default_factory=list)

    async def handle(self, node: str, request: web.Request) -> web.Response:
        self.requests.append(f"{request.method} {request.path}")
        if request.path == "/swarm/update":
            self.labels = (await request.json())["Labels"]
            return web.Response()
        spec = {"Labels": self.labels}
        managers = {name: ip for name, (role, ip) in self.nodes.items() if role == "manager"}
        swarm = {
            "NodeID": node,
            "ControlAvailable": True,
            "Error": self.error,
            "Nodes": len(self.nodes),
            "RemoteManagers": [
                {"NodeID": name, "Addr": f"{ip}:2377"} for name, ip in managers.items()
            ],
            "ManagerContacts": managers,
            "Cluster": {"ID": self.id, "Recreation": self.recreation, "Spec": spec},
        }
        answers = {
            "/info": {"Name": node, "Swarm": swarm},
            "/swarm": {"Version": {"Index": 1}, "Spec": spec},
            "/nodes": [
                {
                    "ID": name,
                    "Spec": {"Role": role},
                    "Description": {"Hostname": name},
                    "Status": {"Addr": address},
                }
                for name, (role, address) in self.nodes.items()
            ],
        } | self.answers
        if request.path not in answers:
            return web.json_response({"message": "page not found"}, status=404)
        line = f"{json.dumps(answers[request.path])}\n"  # also a stream of one event
        return web.json_response(text=line)


class Hosts:
    """The hosts that accept a login: each has a cluster and a node name, by its ssh name."""

    def __init__(self) -> None:
        self.up: dict[str, tuple[FakeCluster, str]] = {}
        self.logins: list[str] = []

    def start(self, cluster: FakeCluster, saved_as: str = "") -> FakeCluster:
        """Start a cluster's hosts. With `saved_as`, its first one is the default cluster."""
        for name, (_, address) in cluster.nodes.items():
            self.up[name] = self.up[address] = cluster, name
        if saved_as:
            first = next(iter(cluster.nodes))
            node = SavedNode(node_id=first, url=f"ssh://root@{first}", is_manager=True)
            key = "/".join(filter(None, (cluster.id, cluster.recreation)))
            with edit_clusters() as saved:
                saved.clusters.append(SavedCluster(name=saved_as, id=key, nodes=[node]))
                saved.default = saved_as
        return cluster

    def stop(self, *names: str) -> None:
        self.up = {key: host for key, host in self.up.items() if host[1] not in names}

    @asynccontextmanager
    async def socket_of(self, endpoint):
        self.logins.append(endpoint.url)
        if endpoint.host not in self.up:
            raise Unavailable(f"{endpoint.url}: no route to host")
        cluster, node = self.up[endpoint.host]
        runner = web.ServerRunner(web.Server(lambda request: cluster.handle(node, request)))
        await runner.setup()
        with command.socket_directory() as directory:
            await web.UnixSite(runner, directory / "api").start()
            try:
                yield str(directory / "api")
            finally:
                await runner.cleanup()


@pytest.fixture
def hosts(tmp_path, monkeypatch) -> Hosts:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT", "SHOAL_TOKEN", "SHOAL_CLUSTER"):
        monkeypatch.delenv(name, raising=False)
    found = Hosts()
    monkeypatch.setattr(command, "_local_socket", found.socket_of)
    return found
