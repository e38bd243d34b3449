"""`shoal cluster create` as in a cloud: a key file, and a routed network."""

import json
import shutil
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts

pytestmark = [pytest.mark.root, pytest.mark.slow, needs_ssh_hosts, pytest.mark.timeout(600)]
DATABASE = "10.0.1.50"
"""In the subnet that Swarm gives to its first overlay network."""


@pytest.fixture
def hosts():
    with running_mesh(1, 1, bare=True) as found:
        yield found


@pytest.fixture
def laptop(hosts):
    """Return a laptop whose ssh knows no key. The hosts accept `~/my keys/cloud.pem`."""
    with ssh_hosts(hosts.plan) as found:
        (found.home / "my keys").mkdir()
        shutil.copy(found.home.parent / "key", found.home / "my keys/cloud.pem")
        config = found.home / "ssh_config"
        config.write_text(config.read_text().replace(f"{found.home.parent}/key", "none"))
        yield found


def ip(namespace, command):
    words = ["ip", "-n", namespace, *command.split()]
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


@contextmanager
def database_behind_router(host, directory):
    """Give a host a default route to a namespace that has `DATABASE`, and no other link."""
    router = f"{host.netns}-cloud"
    with ExitStack() as stack:
        subprocess.run(["ip", "netns", "add", router], check=True)
        stack.callback(subprocess.run, ["ip", "netns", "delete", router], check=True)
        ip(host.netns, f"link add cloud up type veth peer name eth0 netns {router}")
        ip(host.netns, "address add 10.0.0.2/24 dev cloud")
        for command in (
            "link set eth0 up",
            "link set lo up",
            "address add 10.0.0.1/24 dev eth0",
            f"address add {DATABASE}/32 dev lo",
        ):
            ip(router, command)
        ip(host.netns, "route replace default via 10.0.0.1 dev cloud")
        (directory / "index.html").write_text("rows")
        serve = ["nsenter", f"--net=/run/netns/{router}", "busybox", "httpd", "-f", "-p5432"]
        server = stack.enter_context(subprocess.Popen(serve, cwd=directory))
        stack.callback(server.terminate)
        yield router


def deploy(laptop):
    project = laptop.home / "shop"
    project.mkdir()
    web = {
        "image": "busybox",
        "pull_policy": "never",
        "init": True,
        "command": ["sleep", "9999"],
        "deploy": {"placement": {"constraints": ["node.hostname==m1"]}},
    }
    (project / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    laptop.shoal("deploy", cwd=project)
    return project


def subnet_of_app(hosts):
    template = "{{range .IPAM.Config}}{{.Subnet}}{{end}}"
    return hosts.docker("m1", "network", "inspect", "-f", template, "shop_default").strip()


def test_app_reaches_a_server_behind_the_router_of_its_host(hosts, laptop, tmp_path):
    m1 = hosts.plan.host("m1")
    with database_behind_router(m1, tmp_path) as router:
        laptop.shoal("cluster", "create", "-i", "my keys/cloud.pem", "m1")
        project = deploy(laptop)
        # No packet to this address may leave the sandbox.
        assert "via 10.0.0.1 dev cloud" in ip(m1.netns, f"route get {DATABASE}")
        assert ip(router, f"route get {DATABASE}").startswith(f"local {DATABASE}")

        fetch = "exec", "web", "wget", "-Yoff", "-qO-", f"http://{DATABASE}:5432/"
        assert "rows" in laptop.shoal(*fetch, cwd=project)
        assert subnet_of_app(hosts) == "10.24.1.0/24"


def test_key_and_range_of_cluster_create_serve_later_commands(hosts, laptop):
    refused = laptop.refused("cluster", "create", "m1")
    assert "-i KEY" in refused
    assert "ssh-add KEY" in refused
    create = "cluster", "create", "m1", "--default-addr-pool"

    said = laptop.shoal(*create, "10.31.192.0/22", "-i", "~/my keys/cloud.pem")

    assert "Cluster m1 is ready" in laptop.shoal(*create, "10.31.192.0/22")
    assert "keeps its IP ranges 10.31.192.0/22" in laptop.refused(*create, "10.5.0.0/16")
    assert "Added w1 as a worker" in laptop.shoal("node", "add", "w1")
    assert "All nodes run Shoal" in laptop.shoal("cluster", "upgrade")
    assert "w1" in laptop.shoal("-H", "ssh://root@m1", "node", "ls")
    deploy(laptop)
    assert subnet_of_app(hosts) == "10.31.193.0/24"  # the mesh has left its usual subnet

    # The printed commands work although the host's /run/docker.sock is not Shoal's.
    commands = [
        line for line in said.splitlines() if line.startswith(("  ssh-add", "  docker"))
    ]
    laptop.configure_ssh("IdentityAgent SSH_AUTH_SOCK")
    install_docker = (  # in the mount namespace of that sshd
        f"ssh m1 'mkdir /run/bin && ln -s {shutil.which('docker')} /run/bin"
        " && mount -t overlay -o lowerdir=/run/bin:/usr/bin bin /usr/bin'"
    )
    script = "\n".join([commands[0], install_docker, *commands[1:]])
    done = laptop.run("ssh-agent", "sh", "-ec", script)
    assert "Leader" in done.stdout, done.stderr
