"""A sandbox reports its missing uplink; `down` also removes paused containers."""

import os

import pytest

from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e]


def test_pull_error_mentions_missing_uplink(host: Cluster) -> None:
    assert "sandbox has no uplink" in host.docker("m1", "pull", "example/none", check=False)


@pytest.mark.usefixtures("images")
def test_down_removes_a_paused_container() -> None:
    sandbox = Cluster(f"p{os.getpid() % 100000}")
    sandbox.up(1, 0, "--bare")
    try:
        sandbox.load("demo-sleep-1")
        sandbox.docker("m1", "run", "-d", "--name=paused", "demo/sleep:1")
        sandbox.docker("m1", "pause", "paused")
    finally:
        sandbox.sandbox("down")
    assert not sandbox.run_directory("m1").exists()
