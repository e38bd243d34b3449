"""Which node `shoal node add --replace` replaces, and what it refuses."""

from types import SimpleNamespace

import msgspec
import pytest

from shoal.cli.client.host_info import SwarmState
from shoal.cli.client.saved_clusters import SavedCluster, edit_clusters
from shoal.cli.cluster.installation.checks import Applicant, check_hosts
from shoal.cli.cluster.installation.host_facts import HostFacts
from shoal.cli.cluster.nodes import Node
from shoal.cli.node.replacement import REPLACES, describe_replacements, plan_replacements
from shoal.model.errors import FailedPrecondition
from tests.unit.shoal.cli.node.test_guards import node_command


@pytest.fixture(autouse=True)
def own_saved_clusters(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def node(identity, name, state="down", role="worker", labels=None) -> Node:
    fields = {
        "ID": identity,
        "Description": {"Hostname": name},
        "Status": {"State": state},
        "Spec": {"Role": role, "Labels": labels or {}},
    }
    return msgspec.convert(fields, Node)


def host(name, node_id=""):
    return SimpleNamespace(
        name=f"root@{name}",
        facts=HostFacts(hostname=name),
        is_node=bool(node_id),
        state=SwarmState(node_id=node_id),
    )


def plan(recruit, *nodes, named="", role="worker"):
    found = plan_replacements([recruit], nodes, named, role, "cluster")
    return [(each.lost and each.lost.id, each.role) for each in found]


@pytest.mark.parametrize(
    ("words", "hosts", "named"),
    [
        ("--replace a", ["a"], ""),
        ("a b --replace", ["a", "b"], ""),
        ("--replace root@a root@b", ["root@a", "root@b"], ""),
        ("--replace --manager a", ["a"], ""),
        ("--replace w1 root@a", ["root@a"], "w1"),
        ("a --replace=w1", ["a"], "w1"),
        ("--manager a", ["a"], None),
    ],
)
def test_replace_takes_a_node_or_none(monkeypatch, words, hosts, named) -> None:
    monkeypatch.setattr("shoal.cli.subcommands.run_with_client", lambda *_, **__: 0)
    arguments = node_command("add", *words.split())
    arguments.action(arguments)
    assert (arguments.hosts, arguments.replace) == (hosts, named)


@pytest.mark.parametrize("words", ["", "--replace", "--replace w1 a b"])
def test_wrong_number_of_hosts_is_a_usage_error(words) -> None:
    arguments = node_command("add", *words.split())
    with pytest.raises(SystemExit, match="2"):
        arguments.action(arguments)


def test_host_gets_the_role_of_the_node_with_its_name_or_the_named_one() -> None:
    nodes = node("1", "M1", role="manager"), node("2", "w1")
    assert plan(host("m1"), *nodes) == [("1", "manager")]
    assert plan(host("new"), *nodes, named="w1") == [("2", "worker")]
    assert plan(host("w1"), nodes[1], role="manager") == [("2", "manager")]


@pytest.mark.parametrize(
    ("recruit", "nodes", "reason"),
    [
        (host("a"), [node("1", "a", "ready")], "only a node that is down"),
        (host("a"), [node("1", "a", "disconnected")], "only a node that is down"),
        (host("a", "1"), [node("1", "a", "ready")], "is node a itself"),
        (host("a", "1"), [node("1", "a")], "shoal node repair root@a"),
        (host("a"), [node("1", "b")], "shoal node add --replace b root@a"),
        (host("a"), [node("1", "b", "ready")], "No node is down"),
        (host("a"), [node("1", "a"), node("2", "a")], "--replace ID"),
        (
            host("a"),
            [node("1", "a", role="manager"), node("2", "b", role="manager")],
            "manager b is down too",
        ),
    ],
)
def test_replacement_is_refused(recruit, nodes, reason) -> None:
    with pytest.raises(FailedPrecondition, match=reason):
        plan(recruit, *nodes)


def test_repeated_command_continues_at_each_step() -> None:
    again, lost = host("a", "2"), node("1", "a", role="manager")
    joined = node("2", "a", "ready")
    marked = node("2", "a", "ready", labels={REPLACES: "manager:1"})
    assert plan(again, lost, joined) == [("1", "manager")]
    assert plan(again, node("1", "a"), marked) == [("1", "manager")]  # demoted
    assert plan(again, marked, named="a") == [(None, "manager")]
    with pytest.raises(FailedPrecondition, match="node a is ready"):
        plan(again, node("1", "a", "ready"), marked)
    with edit_clusters() as saved:
        saved.clusters.append(SavedCluster(name="c", id="cluster", replacements=["2"]))
    assert plan(again, joined) == []


def test_report_names_the_labels_and_what_was_not_taken_over() -> None:
    lost = node("1", "a", labels={"disk": "ssd", "shoal.plugins": "nfs", "io.shoal.own": "1"})
    said = "\n".join(describe_replacements(plan_replacements([host("b")], [lost], "a", "", "")))
    assert "b has replaced the lost node a as a worker, with the labels disk=ssd." in said
    assert "shoal node label MANAGER shoal.plugins=nfs" in said
    assert "node.hostname==a" in said


def test_host_with_the_name_of_a_down_node_is_told_of_replace() -> None:
    applicant = Applicant("root@a", HostFacts(hostname="A", is_running=True), None)
    (objection,) = check_hosts([applicant], ["a"], 0, ["a"])
    assert "`shoal node add --replace root@a`" in objection.text
