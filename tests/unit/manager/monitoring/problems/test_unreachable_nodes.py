"""Which node is blamed when ready nodes cannot reach each other."""

from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.problems import Problem, ProblemKind
from shoal.model.ids import NodeID
from shoal.model.mesh import MESH_SETTINGS, MeshSettings
from shoal.model.states import NodeState
from tests.builders import at, make_node, tables


def problems(
    silent: str = "",
    long_silent: str = "",
    down: str = "",
    *,
    mesh: bool = False,
    **reports: str,
) -> list[Problem]:
    """Nodes are `a` to `d`; each argument lists nodes by these letters."""
    states = {name: NodeState.DOWN if name in down else NodeState.READY for name in "abcd"}
    facts = Facts(
        now=at(100),
        silent=frozenset(map(NodeID, silent + long_silent)),
        long_silent=frozenset(map(NodeID, long_silent)),
        usages={NodeID(n): HostUsage(unreachable_nodes=tuple(p)) for n, p in reports.items()},
    )
    settings = MeshSettings(id=MeshSettings.id_for(MESH_SETTINGS), subnet="10.63.0.0/22")
    nodes = (make_node(name, state=state) for name, state in states.items())
    view = tables(*nodes, *([settings] if mesh else []))
    return [p for p in diagnose(view, (), facts) if p.kind is ProblemKind.NODE_UNREACHABLE]


def test_node_behind_nat_is_one_problem_with_a_remedy() -> None:
    (problem,) = problems(silent="d", a="d", b="d", c="d")
    assert problem.id == "unreachable/d"
    for words in ("logs and exec", "VXLAN", "NAT", "--advertise-addr"):
        assert words in problem.reason


def test_closed_vxlan_port_is_blamed_on_the_isolated_node() -> None:
    (problem,) = problems(a="b", b="acd", c="b", d="b")
    assert problem.id == "unreachable/b"
    assert "logs and exec" not in problem.reason


def test_closed_agent_port_alone_is_a_problem() -> None:
    (problem,) = problems(long_silent="c")
    assert "VXLAN" not in problem.reason


def test_restarts_and_lost_nodes_are_not_reported() -> None:
    assert not problems(silent="d", a="")
    assert not problems(a="d", d="")
    assert not problems(down="d", long_silent="d", a="d")


def test_pair_without_a_path_on_a_mesh_is_not_told_to_open_cluster_ports() -> None:
    (problem,) = problems(mesh=True, c="d", d="c")
    assert "shoal node ls" in problem.reason
    for words in ("7946", "4789", "--advertise-addr"):
        assert words not in problem.reason


def test_bad_paths_are_blamed_on_the_node_that_they_share() -> None:
    usages = {
        "a": HostUsage(lossy_nodes=("b",)),
        "c": HostUsage(lossy_nodes=("b", "gone"), large_packets_lost=("d",)),
    }
    view = tables(*map(make_node, "abcd"))
    mtu, loss = diagnose(view, (), Facts(now=at(100), usages=usages))
    a, b, c, d = (node.name for node in view.nodes())
    assert (loss.id, loss.hosts) == ("packet-loss/b", (b,))
    assert loss.title == f"Many packets are lost between {b} and {a} and {c}"
    assert mtu.title == f"Large packets are lost between {c} and {d}"
