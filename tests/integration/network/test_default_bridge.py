"""How the subnet of the network `bridge` is chosen, with a real kernel."""

import subprocess
import sys
from pathlib import Path

import pytest

from agent.network.default_bridge import DEFAULT_SUBNET, choose_subnet
from tests.integration.network.lab import ADDRESSES, OUTSIDE, in_host, namespace

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


def settled(state: Path, *, fresh: bool) -> str:
    """Return the subnet that an agent starting on host `a` uses."""
    program = (
        "from pathlib import Path; from agent.network.default_bridge import load_or_choose;"
        f"print(load_or_choose(Path({str(state)!r}), 'zz', fresh={fresh}))"
    )
    command = ["nsenter", f"--net={namespace('a')}", sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def test_subnet_avoids_host_routes_and_is_persisted(tmp_path: Path) -> None:
    lan = ("172.29.7.0/24", "via", ADDRESSES[OUTSIDE])
    in_host("a", "ip", "route", "add", *lan)
    try:
        assert settled(tmp_path / "new", fresh=True) == "172.28.0.0/16"
        assert settled(tmp_path / "old", fresh=False) == DEFAULT_SUBNET, (
            "its containers are there"
        )
    finally:
        in_host("a", "ip", "route", "del", *lan)
    assert settled(tmp_path / "new", fresh=False) == "172.28.0.0/16"
    assert settled(tmp_path / "other", fresh=True) == DEFAULT_SUBNET


def test_subnet_choice_prefers_overlapping_only_the_widest_routes() -> None:
    assert (
        choose_subnet(["172.16.0.0/12", "192.168.0.0/16", "172.29.0.0/24"]) == "172.28.0.0/16"
    )
