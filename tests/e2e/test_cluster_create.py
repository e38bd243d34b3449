"""`shoal cluster create` and `shoal node`, from a laptop through a real sshd on each host.

The hosts m1 to m3 are reachable, and w1 is behind NAT.
"""

import json
import os
import signal
import subprocess
from contextlib import ExitStack

import pytest

from shoal.model.api.routes import shoal_routes
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.e2e.mesh_network import closed_udp_port, nft
from tests.e2e.ssh_hosts import PASSWORD, Laptop, needs_ssh_hosts, ssh_hosts
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.slow, needs_ssh_hosts, pytest.mark.timeout(900)]
CREATE = "cluster", "create", "ubuntu@m1", "m2", "inner", "--mesh-port", "m2=51900"
DOCKER_CONFIG = '{"currentContext": "elsewhere"}'
MANAGERS = dict.fromkeys(("m1", "m2", "m3"), "manager")
STAGES = {
    "bare": ({}, ()),
    "created": (MANAGERS, (CREATE,)),
    "with_worker": (MANAGERS | {"w1": "worker"}, (("node", "add", "w1"),)),
    "roles_swapped": (
        MANAGERS | {"m1": "worker", "w1": "manager"},
        (("node", "demote", "m1"), ("node", "promote", "w1")),
    ),
}
"""The nodes' roles at each stage, and the commands that lead there from the one before."""


class SharedHosts(ExitStack):
    """A sandbox and a laptop, which are replaced only if a test needs an earlier stage."""

    hosts = laptop = None

    def start(self):
        self.close()
        self.hosts = self.enter_context(running_mesh(3, 1, ["w1"], bare=True))
        self.callback(setattr, self, "hosts", None)
        self.laptop = self.enter_context(ssh_hosts(self.hosts.plan))
        address = self.hosts.plan.host("m3").address
        self.laptop.configure_ssh(f"Host inner\n HostName {address}\n ProxyJump m2")
        (self.laptop.home / ".docker").mkdir()
        (self.laptop.home / ".docker/config.json").write_text(DOCKER_CONFIG)

    def reach(self, stage):
        stages = list(STAGES.values())[: list(STAGES).index(stage) + 1]
        expected = [nodes for nodes, _ in stages]
        is_formed = self.hosts and self.hosts.call("m2", "/info")["Swarm"]["NodeID"]
        present = roles(self.hosts, "m2") if is_formed else {}
        if not self.hosts or present not in expected:
            self.start()
            present = {}
        for _, commands in stages[expected.index(present) + 1 :]:
            for command in commands:
                self.laptop.shoal(*command)


@pytest.fixture(scope="module")
def shared():
    with SharedHosts() as found:
        yield found


def at_stage(stage):
    return pytest.mark.parametrize("hosts", [stage], indirect=True)


@pytest.fixture
def hosts(shared, request) -> MeshCluster:
    """Return the hosts at the stage that `at_stage` names, or else as they are."""
    if hasattr(request, "param"):
        shared.reach(request.param)
    elif not shared.hosts:
        shared.reach("created")
    return shared.hosts


@pytest.fixture
def laptop(shared, hosts) -> Laptop:
    return shared.laptop


def roles(hosts, manager="m1"):
    listing = hosts.docker(
        manager, "node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"
    )
    rows = (line.partition(" ") for line in listing.replace("Leader", "Reachable").splitlines())
    return {name: {"Reachable": "manager", "": "worker"}.get(s, s) for name, _, s in rows}


def peers(hosts):
    topology = hosts.call("m1", shoal_routes.MESH_TOPOLOGY.path())
    return {peer["Name"]: peer for peer in topology["Peers"]}


@at_stage("bare")
def test_create_names_each_host_that_cannot_be_used(hosts, laptop):
    said = laptop.refused("cluster", "create", "guest@m1", "m2:23", "pi@w1", stdin="wrong\n")
    assert "guest@m1: sudo refused" in said
    assert "m2:23: cannot log in" in said
    assert "Connection refused" in said
    assert "pi@w1: sudo refused" in said
    said = laptop.refused("cluster", "create", "m1", "ubuntu@m1")
    assert "ubuntu@m1: it is the same host as m1" in said


@at_stage("bare")
def test_create_names_blocked_udp_before_it_changes_a_host(hosts, laptop):
    blocked = hosts.plan.host("m2")
    chain = "type filter hook output priority 0; meta l4proto udp drop"
    with closed_udp_port(blocked), ExitStack() as stack:
        nft(blocked.netns, f"table inet no_udp {{ chain output {{ {chain}; }}; }}")
        stack.callback(nft, blocked.netns, "delete table inet no_udp")
        said = laptop.refused("cluster", "create", "m2", "m1", "w1")
    assert "m2: no UDP packet passes between it and m1, w1" in said
    assert "No host was changed" in said
    assert not any((host.state / "mesh").exists() for host in hosts.plan.hosts)


@at_stage("bare")
def test_create_continues_after_an_interruption(hosts, laptop):
    with subprocess.Popen(
        ["env", "--default-signal=INT", "shoal", *CREATE],
        env=laptop.environment,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as first:
        lines = []
        for line in first.stderr:
            lines.append(line)
            if "Joining" in line:
                os.killpg(first.pid, signal.SIGINT)  # like Ctrl-C
                break
        lines += first.stderr
    assert first.returncode == 128 + signal.SIGINT, "".join(lines)
    founder = hosts.docker("m1", "info", "--format", "{{.Swarm.NodeID}}")

    said = laptop.shoal(*CREATE)

    assert "Cluster m1 is ready, with 3 managers and 0 workers" in said
    assert roles(hosts) == dict.fromkeys(("m1", "m2", "m3"), "manager")
    assert hosts.docker("m1", "info", "--format", "{{.Swarm.NodeID}}") == founder
    assert peers(hosts)["m2"]["GivenEndpoints"] == [f"{hosts.plan.host('m2').address}:51900"]
    assert peers(hosts)["m3"]["GivenEndpoints"] == [f"{hosts.plan.host('m3').address}:51822"]


@at_stage("created")
def test_repeated_create_changes_nothing(hosts, laptop):
    before = hosts.docker("m1", "node", "ls", "--quiet")
    assert "Cluster m1 is ready" in laptop.shoal(*CREATE)
    assert hosts.docker("m1", "node", "ls", "--quiet") == before


@at_stage("created")
def test_new_cluster_is_the_default_of_shoal_alone(hosts, laptop):
    assert "Managers: 3 of 3 ready" in laptop.shoal("cluster", "status")
    assert [path.name for path in (laptop.home / ".docker").iterdir()] == ["config.json"]
    assert (laptop.home / ".docker/config.json").read_text() == DOCKER_CONFIG
    outsider = laptop.run("shoal", "ps", DOCKER_HOST=hosts.hosts["w1"]["docker_host"])
    assert "not a swarm manager" in outsider.stderr


@at_stage("created")
def test_node_of_a_cluster_is_refused_by_another_create(hosts, laptop):
    said = laptop.refused("cluster", "create", "w1", "m2")
    assert "m2: it is already a node of a cluster" in said
    assert len(roles(hosts)) == 3
    assert not (hosts.plan.host("w1").state / "mesh").exists()


@at_stage("created")
def test_node_add_joins_a_host_behind_nat(hosts, laptop):
    said = laptop.shoal("node", "add", "pi@w1", "--no-relay", stdin=f"{PASSWORD}\r\n")
    assert "Added w1 as a worker" in said
    assert roles(hosts)["w1"] == "worker"
    assert not peers(hosts)["w1"]["AllowsRelay"]
    assert "w1 is already a worker" in laptop.shoal("node", "add", "w1")


@at_stage("with_worker")
def test_upgrade_finds_the_saved_hosts_and_leaves_current_ones_alone(laptop):
    said = laptop.shoal("cluster", "upgrade")
    assert said.count("  Current  ") == 4
    assert "All nodes run Shoal" in said


@at_stage("with_worker")
def test_sudo_user_deploys_a_build_to_the_new_node(hosts, laptop):
    project = laptop.home / "shop"
    project.mkdir()
    (project / "page").write_text("built on the laptop")
    (project / "Dockerfile").write_text('FROM busybox\nCOPY page /\nCMD ["sleep", "9999"]\n')
    placement = {"preferences": [{"spread": "node.id"}]}
    web = {"build": ".", "init": True, "deploy": {"replicas": 4, "placement": placement}}
    (project / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    assert "through ssh://ubuntu@m1" in laptop.shoal("cluster", "status")

    laptop.shoal("deploy", cwd=project)

    container = hosts.docker("w1", "ps", "--quiet").strip()
    assert hosts.docker("w1", "exec", container, "cat", "/page") == "built on the laptop"


@at_stage("with_worker")
def test_repair_reconnects_a_host_that_knows_no_current_peer(hosts, laptop):
    membership = hosts.call("w1", shoal_routes.MESH_HOST_STATUS.path())["Membership"]
    membership["Topology"]["Peers"] = [peers(hosts)["w1"]]
    socket = hosts.plan.host("w1").socket
    url = f"http://host{shoal_routes.MESH_HOST_APPLY.path()}"
    put = ["curl", "-fsS", "-XPUT", "--unix-socket", socket, "--json", json.dumps(membership)]
    subprocess.run([*put, url], check=True, capture_output=True)
    assert not hosts.peer_keys("w1")

    endpoint = f"{hosts.plan.host('w1').public_address}:4500"

    laptop.shoal("node", "repair", "w1", "--endpoint", endpoint)

    assert len(hosts.peer_keys("w1")) == 3
    assert peers(hosts)["w1"]["GivenEndpoints"][0] == endpoint
    hosts.await_ready()


@at_stage("with_worker")
def test_default_cluster_follows_demotion_and_a_lost_manager(hosts, laptop):
    assert "no manager left" in laptop.refused("node", "demote", "m1", "m2", "m3")
    assert "use an odd number" in laptop.shoal("node", "demote", "m1")
    laptop.shoal("node", "promote", "w1")
    assert roles(hosts, "m2") == {"m1": "worker"} | dict.fromkeys(("m2", "m3", "w1"), "manager")

    laptop.configure_ssh("Host m2\n Port 23")  # also the jump host of m3
    said = laptop.shoal("cluster", "status")
    assert "Connection refused" in said
    assert "through ssh://w1" in said
    assert "Connection refused" not in laptop.shoal("ps")
    laptop.configure_ssh("Host m2\n Port 22")


@at_stage("roles_swapped")
def test_node_rm_warns_of_volumes_and_the_host_can_return(hosts, laptop):
    hosts.docker("w1", "volume", "create", "orders")
    key = hosts.public_key("w1")
    said = laptop.refused("node", "rm", "w1")
    assert "1 volume on w1: orders" in said
    assert roles(hosts, "m2")["w1"] == "manager"

    assert "Removed w1" in laptop.shoal("node", "rm", "--yes", "w1")

    assert set(roles(hosts, "m2")) == {"m1", "m2", "m3"}
    assert "w1" not in laptop.shoal("cluster", "ls")
    eventually(lambda: hosts.peer_keys("m1"), lambda keys: key not in keys, 120)
    laptop.shoal("node", "add", "w1")
    assert roles(hosts, "m2")["w1"] == "worker"
    assert hosts.docker("w1", "volume", "ls", "--quiet").split() == ["orders"]


def test_node_add_joins_a_cluster_that_has_no_mesh(shared, hosts, laptop, request):
    request.addfinalizer(shared.close)  # it breaks the cluster up
    for name in ("m1", "m3"):
        if hosts.call(name, "/info")["Swarm"]["NodeID"]:
            hosts.docker(name, "swarm", "leave", "--force")
    hosts.docker("m1", "swarm", "init", "--advertise-addr", hosts.plan.host("m1").address)
    add = "-H", "ssh://m1", "node", "add", "m3"
    assert "this cluster has no mesh" in laptop.refused(*add, "--no-relay")

    laptop.shoal(*add)

    assert roles(hosts) == {"m1": "manager", "m3": "worker"}
    assert hosts.on("m3", "ip", "link", "show", hosts.device("m3")).returncode != 0
