"""A problem that a daemon reports reaches `shoal status`, the alerts and `shoal doctor`."""

from msgspec.structs import replace

from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.cli.doctor.reported_problems import reported_problems
from shoal.common.host.config import HostConfig
from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.problems import ProblemKind, Severity, is_alerted
from shoal.model.states import NodeState
from tests.builders import at, make_node, tables

DAMAGED = HostProblem(
    id="other/a",
    kind=ProblemKind.CANNOT_START,
    severity=Severity.ERROR,
    title="The file a is damaged",
    reason="It is empty.",
    remedies=(Remedy(label="Read it", command="cat 'a b'"),),
)


def test_problem_survives_its_reporter_and_keeps_its_first_time(tmp_path):
    HostProblems(tmp_path).report(replace(DAMAGED, since=at(1)))
    HostProblems(tmp_path).report(replace(DAMAGED, reason="It is cut."))
    assert HostProblems(tmp_path).all() == (replace(DAMAGED, reason="It is cut.", since=at(1)),)
    for _ in range(2):
        HostProblems(tmp_path).end(DAMAGED.id)
    assert not HostProblems(tmp_path).all()


def test_report_all_ends_only_the_other_problems_with_its_prefix(tmp_path):
    problems = HostProblems(tmp_path)
    problems.report(DAMAGED)
    problems.report(replace(DAMAGED, id="clock"))
    problems.report_all("other/", [replace(DAMAGED, id="other/b")])
    assert [problem.id for problem in problems.all()] == ["clock", "other/b"]


def test_manager_names_the_node_of_a_reported_problem_until_it_is_lost():
    facts = Facts(now=at(9), usages={"n1": HostUsage(problems=(DAMAGED,))})
    node = make_node("n1")
    (problem,) = diagnose(tables(node), (), facts)
    assert (problem.id, problem.hosts) == ("on-host/n1/other/a", (node.name,))
    assert problem.title == f"{node.name}: The file a is damaged"
    assert problem.actions[0].command.startswith("ssh root@")
    assert is_alerted(problem)
    (lost,) = diagnose(tables(make_node("n1", state=NodeState.DOWN)), (), facts)
    assert lost.kind is ProblemKind.HOST_LOST


def test_doctor_shows_a_reported_problem_without_daemons(tmp_path):
    host = CheckedHost(config=HostConfig(run=str(tmp_path)))
    assert not list(reported_problems(host))
    HostProblems(tmp_path).report(DAMAGED)
    (finding,) = reported_problems(host)
    assert finding.level is Level.PROBLEM
    assert finding.says == "The file a is damaged. It is empty."
    assert finding.helps == "Read it: `cat 'a b'`."
