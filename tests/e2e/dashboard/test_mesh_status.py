"""`shoal node ls`, `shoal doctor` and the dashboard on a mesh, with and without faults."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import DESKTOP, Dashboard, sign_in_link
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.mesh_network import mtu_hole, nft
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]

NETWORK_SUBJECTS = ("mesh", "ports", "firewalls", "network", "clock")
ROUND_TRIP = r"[\d.]+ ms"


def doctor(mesh: MeshCluster, host: str) -> str:
    """Return the findings about the network, each on a line that begins with its level."""
    plan = mesh.plan.host(host)
    config = plan.directory / "doctor.toml"
    config.write_text(f'instance = "{plan.instance}"\n')
    flags = ("--config", config, "--run", plan.run, "--state", plan.state)
    done = mesh.on(host, *mesh.shoal, "doctor", "--json", *flags)
    assert done.stdout, done.stderr
    return "\n".join(
        f"{found['level']}: {found['says']} | {found['helps']}"
        for found in json.loads(done.stdout)["findings"]
        if found["subject"] in NETWORK_SUBJECTS
    )


def await_text(read: Callable[[], str], *patterns: str) -> str:
    """Wait until all patterns match. On a busy machine a path can be missing for a moment."""
    return eventually(read, lambda text: all(re.search(p, text) for p in patterns), 120)


@contextmanager
def port_closed_by_provider(mesh: MeshCluster, host: str) -> Iterator[None]:
    """Drop UDP packets to a host's port outside of the host, where doctor cannot see a rule."""
    rule = f'oifname "{host}" udp dport 51822 drop'
    chain = f"chain forward {{ type filter hook forward priority 0; {rule}; }}"
    nft(mesh.plan.link_netns, f"table bridge provider {{ {chain}; }}")
    try:
        yield
    finally:
        nft(mesh.plan.link_netns, "delete table bridge provider")
        mesh.await_paths()
        mesh.await_ready()


def test_node_ls_and_doctor_show_each_pair(mesh: MeshCluster) -> None:
    public, inside = mesh.plan.host("m1").address, mesh.mesh_address("m1")
    await_text(
        lambda: mesh.run_shoal("m1", "node", "ls").stdout,
        rf"m1 +leader +ready +active +0\.\S+ +{public} +{inside}\n",
        rf"w1 +worker +ready +active +0\.\S+ +- +{mesh.mesh_address('w1')}\n",
        rf"m1 +w1 +direct +{ROUND_TRIP} +1360\n",
        rf"w1 +w2 +relayed via m1 +{ROUND_TRIP} +1360\n",
        "Warning: Node m1 is the only relay between w1 and w2",
    )
    await_text(
        lambda: doctor(mesh, "w1"),
        rf"ok: w1 and w2: relayed via m1, round trip {ROUND_TRIP}, MTU 1360",
        r"ok: port 51822/udp \(the WireGuard mesh\) is held by",
        "ok: w2 is reachable through VXLAN inside the mesh",
        "ok: the clock is in sync",
        r"(?s)\A(?!.*problem: )",
    )


def test_mtu_hole_is_named_by_doctor_and_on_the_dashboard(
    mesh: MeshCluster, open_dashboard: Callable[..., Dashboard]
) -> None:
    hole = "The path between m1 and w1 has an MTU hole"
    dashboard = open_dashboard(sign_in_link(mesh, "m1"), viewport=DESKTOP)
    dashboard.await_state()
    dashboard.go("/hosts")
    paths = dashboard.main.get_by_role("region", name="Mesh paths")
    relayed = paths.get_by_role("row").filter(has_text="relayed via m1")
    expect(relayed).to_contain_text(re.compile(f"w1.*w2.*{ROUND_TRIP}1360"), timeout=120_000)
    with mtu_hole(mesh.plan, "m1", "w1"):
        await_text(
            lambda: doctor(mesh, "w1"), f"problem: {hole}.*Packets of 1[12].. bytes.*ICMP"
        )
        dashboard.press("Measure again")
        expect(paths.get_by_role("alert").filter(has_text=hole)).to_be_visible(timeout=120_000)
    dashboard.press("Add a node")
    expect(dashboard.dialog).to_contain_text("shoal node add USER@HOST")


def test_closed_port_of_the_only_server_is_named_on_a_host_behind_nat(
    mesh: MeshCluster,
) -> None:
    with port_closed_by_provider(mesh, "m1"):
        found = await_text(
            lambda: doctor(mesh, "w1"),
            "problem: Node w1 has no path to m1, w2.*UDP port 51822 of m1 is closed",
            "provider's firewall.*ufw allow 51822/udp.*firewall-cmd",
        )
    advice = " ".join(line.partition("|")[2] for line in found.splitlines())
    assert not re.search("2377|2378|2384|7946|4789", advice)
