"""Ports that 0.7 opened wider than their project says stay open when it is deployed again."""

from pathlib import Path

import pytest

from tests.e2e.test_lan_networks import deploy
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(400)]

PROJECT = """
    services:
      inner: {<<: *web, ports: ["18480:80"], networks: [back]}
      meshed: {<<: *web, ports: ["0.0.0.0:18481:80"]}
      direct: {<<: *web, ports: [{target: 80, published: 18482, mode: host, host_ip: "::"}]}
    networks:
      back: {internal: true}
"""


def test_unchanged_project_keeps_its_ports(seventh: Version, tmp_path: Path) -> None:
    with release_sandbox(seventh, 1, 1) as cluster:
        cluster.load("busybox-latest")
        status, output = deploy(cluster, tmp_path, PROJECT)
        assert status == 0, output
        before = cluster.containers()
        upgrade_directly(cluster)

        status, output = deploy(cluster, tmp_path, PROJECT)
        assert (status, cluster.containers()) == (0, before), output
        assert "No changes" in output
        assert output.count("stay open") == 3
        for port in (18480, 18481, 18482):
            assert cluster.get("w1", port).strip() == "hello"
