"""The advice of `shoal cluster create` for hosts of which some still form a saved cluster."""

from types import SimpleNamespace

import pytest

from shoal.cli.client.endpoint import ssh_endpoint
from shoal.cli.client.host_info import SwarmState
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, edit_clusters
from shoal.cli.cluster.create import _Creation
from shoal.cli.cluster.installation.host_facts import HostFacts
from shoal.model.errors import ClusterError


def create(name: str | None, **node_ids: str) -> None:
    recruits = [
        SimpleNamespace(
            name=host,
            host=SimpleNamespace(endpoint=ssh_endpoint(host)),
            facts=HostFacts(hostname=host),
            is_node=bool(node_id),
            state=SwarmState(node_id=node_id),
            mesh=None,
        )
        for host, node_id in node_ids.items()
    ]
    _Creation(SimpleNamespace(progress=None), recruits, name)


@pytest.fixture(autouse=True)
def prod(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    nodes = [SavedNode(node_id=name.upper(), name=name, url=f"ssh://{name}") for name in "ab"]
    with edit_clusters() as saved:
        saved.clusters.append(SavedCluster(name="prod", id="id", nodes=nodes))


@pytest.mark.parametrize("name", ["prod", None])
def test_reinstalled_host_is_to_replace_its_node(name) -> None:
    with pytest.raises(ClusterError) as refusal:
        create(name, a="", b="B", c="")
    assert str(refusal.value).splitlines()[1:] == [
        "  shoal node add --cluster prod --replace a a",
        "  shoal node add --cluster prod c",
    ]


def test_cluster_without_any_of_the_hosts_may_be_forgotten() -> None:
    with pytest.raises(ClusterError, match="shoal cluster forget prod"):
        create("prod", a="", b="")
