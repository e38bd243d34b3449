"""Which ports a host uses in a cluster that was created beside a Docker Swarm."""

from pathlib import Path

import pytest

from shoal.common.cluster.advertise import (
    follow_agent_port,
    forget_addresses,
    with_advertised_addresses,
)
from shoal.common.host.config import HostConfig
from shoal.model.errors import Unavailable


def test_host_adopts_cluster_ports_until_it_leaves(tmp_path: Path) -> None:
    config = HostConfig(state=str(tmp_path), vxlan_port=5000)
    follow_agent_port(config, 7947)
    now = with_advertised_addresses(config)
    assert (now.port, now.join_port, now.agent_port, now.vxlan_port) == (3377, 3378, 7947, 5000)
    forget_addresses(config)
    assert with_advertised_addresses(config) == config


@pytest.mark.parametrize(("own", "clusters"), [(7946, 0), (7946, 7946), (7947, 7947)])
def test_matching_or_unknown_agent_port_changes_nothing(
    tmp_path: Path, own: int, clusters: int
) -> None:
    config = HostConfig(state=str(tmp_path), agent_port=own)
    assert follow_agent_port(config, clusters) == config


def test_swarm_host_cannot_join_cluster_on_default_ports(tmp_path: Path) -> None:
    (tmp_path / "advertise.json").write_text('{"beside_swarm": true}')
    with pytest.raises(Unavailable, match="on a host of the Swarm"):
        follow_agent_port(HostConfig(state=str(tmp_path)), 7946)
