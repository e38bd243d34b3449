"""The warning of `cluster create` and `node add` for a node of another architecture."""

from msgspec import convert

from shoal.cli.cluster.installation.architectures import architecture_warnings
from shoal.cli.cluster.nodes import Node


def node(name: str, role: str, machine: str) -> Node:
    described = {"Hostname": name, "Platform": {"Architecture": machine, "OS": "linux"}}
    return convert({"ID": name, "Spec": {"Role": role}, "Description": described}, Node)


def test_only_new_nodes_that_differ_from_a_manager_get_a_warning() -> None:
    workers = {"same": "x86_64", "pi": "aarch64", "old": "aarch64", "unknown": ""}
    nodes = [node(name, "worker", machine) for name, machine in workers.items()]
    (line,) = architecture_warnings([node("m1", "manager", "x86_64"), *nodes], earlier={"old"})
    assert "pi is arm64, so it cannot run what `shoal deploy` builds on an amd64" in line
    assert "`platform: linux/arm64`" in line
