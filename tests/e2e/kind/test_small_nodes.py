"""kind with nodes that have no Kubernetes, but change Docker's DNS rules as its nodes do.

`tests/hosts/test_kind.py` runs real nodes.
"""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images.program_image import copy_program, import_directory
from tests.e2e.kind.client import CONTROL_PLANE, NODES, WORKER, Kind, kind_on
from tests.e2e.kind.name_server import OUTSIDE_ADDRESS, OUTSIDE_NAME, name_server_on
from tests.polling import eventually
from tests.project_files import write_files
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

IMAGE = "small-node:1"
FILES = {
    "kind/version": "v1.32.2",
    # Pods cannot reach 127.0.0.11, so the node moves Docker's rules to its gateway's address.
    "bin/start": r"""
        #!/bin/sh -e
        ip() { /usr/bin/ip "$@"; }  # not busybox's
        gateway=$(ip -4 route get 192.0.2.1 | awk '{ print $3; exit }')
        iptables-save | awk -v gateway=$gateway '
            { sub(/-d 127.0.0.11/, "-d " gateway); sub(/source :53/, "source " gateway ":53") }
            { print }
            /^-A OUTPUT .*DOCKER_OUTPUT$/ { $2 = "PREROUTING"; print }' | iptables-restore
        echo "nameserver $gateway" >/etc/resolv.conf
        sysctl -w net.ipv4.conf.all.route_localnet=1 net.ipv4.ip_forward=1
        ip netns add pod
        ip link add pod type veth peer eth0 netns pod
        ip address add 10.244.0.1/24 dev pod; ip link set pod up
        ip -n pod address add 10.244.0.2/24 dev eth0; ip -n pod link set eth0 up
        ip -n pod route add default via 10.244.0.1
        echo 'Reached target Multi-User System.'
        exec sleep infinity
    """,
    "bin/kubeadm": """
        #!/bin/sh -e
        nslookup -type=a kind-control-plane.
        mkdir -p /etc/kubernetes
        echo '{clusters: [name: c], users: [name: u], contexts: [name: c]}' \\
            >/etc/kubernetes/admin.conf
    """,
    "bin/kubectl": "#!/bin/sh\ncat >/dev/null\n",
}


@pytest.fixture(scope="module")
def image(host: Cluster, tmp_path_factory: pytest.TempPathFactory) -> str:
    root = tmp_path_factory.mktemp("node")
    write_files(root, FILES)
    for script in (root / "bin").iterdir():
        script.chmod(0o755)
    shutil.copy(tool("busybox"), root / "bin")
    subprocess.run(["chroot", root, "/bin/busybox", "--install", "-s", "/bin"], check=True)
    copy_program(tool("ip"), root, "usr/bin/ip")
    copy_program(tool("xtables-nft-multi"), root, "usr/bin/iptables")
    for name in ("iptables-save", "iptables-restore"):
        (root / "usr/bin" / name).symlink_to("iptables")
    for extensions in Path("/usr/lib").glob("*/xtables"):
        shutil.copytree(extensions, root / extensions.relative_to("/"), symlinks=True)
    (root / "var").mkdir()
    (root / "var/run").symlink_to("/run")
    import_directory(host, "m1", root, IMAGE, 'CMD ["/bin/start"]')
    return IMAGE


@pytest.fixture(scope="module")
def kind(host: Cluster, image: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kind]:
    with name_server_on(host), kind_on(host, tmp_path_factory.mktemp("kind")) as found:
        found.create(image)
        yield found


def assert_nodes_and_pods_resolve_names(kind: Kind) -> None:
    names = {
        CONTROL_PLANE: kind.endpoint(CONTROL_PLANE)["IPAddress"],
        OUTSIDE_NAME: OUTSIDE_ADDRESS,
    }
    for name, address in names.items():
        for prefix in ("", "nsenter -n/run/netns/pod"):
            assert address in kind.shell(WORKER, f"{prefix} nslookup -type=a {name}.")


def test_nodes_and_their_pods_resolve_names_at_the_gateway(kind: Kind) -> None:
    assert set(kind.run("get", "nodes").split()) == set(NODES)
    assert kind.endpoint(WORKER)["Gateway"] in kind.shell(WORKER, "cat /etc/resolv.conf")
    assert_nodes_and_pods_resolve_names(kind)


def test_other_containers_reach_the_hosts_name_server_at_the_gateway(kind: Kind) -> None:
    """That server knows no containers, which tells its answers from the resolver's."""
    run = ("run", "--rm", "--network=kind", "--cap-add=NET_ADMIN", "busybox", "nslookup")
    gateway = kind.endpoint(WORKER)["Gateway"]
    assert OUTSIDE_ADDRESS in kind.host.docker("m1", *run, "-type=a", OUTSIDE_NAME, gateway)
    assert "NXDOMAIN" in kind.host.docker("m1", *run, f"{WORKER}.", gateway, check=False)


def test_rules_of_a_node_outlast_a_restart_of_the_agent(kind: Kind) -> None:
    def rules() -> list[str]:
        return kind.shell(WORKER, "iptables -t nat -S").splitlines()

    before = rules()
    kind.host.kill_agent("m1")
    assert_nodes_and_pods_resolve_names(kind)
    assert rules() == before


def test_restarted_node_resolves_names(kind: Kind) -> None:
    kind.host.docker("m1", "restart", "-t0", WORKER)
    eventually(lambda: kind.host.docker("m1", "logs", WORKER).count("Reached") == 2, bool)
    assert_nodes_and_pods_resolve_names(kind)


def test_container_gets_dockers_chains_with_its_first_network(kind: Kind, image: str) -> None:
    host, listing = kind.host, ("exec", "late", "iptables", "-t", "nat", "-S")
    host.docker("m1", "run", "-d", "--name=late", "--cap-add=NET_ADMIN", image, "sleep", "600")
    try:
        assert "DOCKER" not in host.docker("m1", *listing)
        host.docker("m1", "network", "connect", "kind", "late")
        assert "-A OUTPUT -d 127.0.0.11/32 -j DOCKER_OUTPUT" in host.docker("m1", *listing)
        host.docker("m1", "exec", "late", "iptables", "-t", "nat", "-F")  # as VPN clients do
        found = host.docker("m1", "exec", "late", "nslookup", "-type=a", f"{WORKER}.")
        assert kind.endpoint(WORKER)["IPAddress"] in found
    finally:
        host.docker("m1", "rm", "-f", "late")


def test_deleting_the_cluster_removes_its_containers_and_volumes(kind: Kind) -> None:
    volumes = set(kind.host.docker("m1", "volume", "ls", "-q").split())
    kind.run("delete", "cluster")
    assert kind.host.docker("m1", "ps", "-aq") == ""
    assert len(volumes - set(kind.host.docker("m1", "volume", "ls", "-q").split())) == len(
        NODES
    )
