"""Problems of domains whose services run: the ingress is off, or requests fail."""

from msgspec.structs import replace

from manager.ingress.traefik_service import proxy_spec
from shoal.model.api.host_usage import FailingRoute, HostUsage, WrongPort
from shoal.model.api.problems import Problem
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.objects import StoredObject, UpdateStatus
from shoal.model.states import UpdateState
from tests.builders import at, make_service, make_task
from tests.unit.manager.ingress.apps import labelled
from tests.unit.manager.monitoring.problems.test_diagnosis import crashed, problems

WEB = make_service("web", labelled("web", "a.test:81,b.test:80"))
TASK = make_task("t", WEB)
PROXY = make_service("proxy", proxy_spec(IngressSpec()))
ROUTE = FailingRoute(
    service="web",
    router=":a.test",
    requests=9,
    errors=9,
    status=502,
    since=at(2),
    last_error_at=at(8),
)


def with_errors(*objects: StoredObject, route: FailingRoute = ROUTE) -> list[Problem]:
    found = problems(PROXY, *objects, usages={"n1": HostUsage(failing_routes=(route,))})
    return [problem for problem in found if "web" in problem.services]


def test_domains_with_ingress_off_are_a_problem_with_an_action() -> None:
    (problem,) = problems(WEB, TASK)
    assert problem.title == "a.test and b.test cannot be reached: the ingress is off"
    assert (problem.severity, problem.services) == ("critical", ("web",))
    assert problem.actions[0].request is not None


def test_traefik_labels_need_the_ingress_only_if_it_was_on() -> None:
    web = make_service("web", labelled("web", http={"routers.r.rule": "Host(`a.test`)"}))
    assert not problems(web, make_task("t", web))
    settings = IngressSettings(id=IngressSettings.id_for(SETTINGS), spec=IngressSpec())
    assert [problem.id for problem in problems(web, make_task("t", web), settings)] == [
        "ingress"
    ]


def test_route_with_mostly_5xx_responses_is_a_problem() -> None:
    (problem,) = with_errors(WEB, TASK)
    assert problem.title == "Requests to https://a.test fail with status 502"
    assert (problem.severity, problem.since) == ("critical", at(2))
    assert with_errors(WEB, TASK, route=replace(ROUTE, requests=12))[0].severity == "error"


def test_errors_from_before_a_change_or_of_a_removed_route_do_not_count() -> None:
    assert not with_errors(replace(WEB, updated_at=at(9)), TASK)
    assert not with_errors(WEB, make_task("t", WEB, since=9))
    assert not with_errors(WEB, TASK, route=replace(ROUTE, router=":gone.test"))


def test_errors_of_crashed_service_are_not_a_second_problem() -> None:
    assert [problem.id for problem in with_errors(WEB, crashed(1, WEB))] == ["service/web"]


def test_a_warning_does_not_hide_failing_requests() -> None:
    status = UpdateStatus(state=UpdateState.ROLLBACK_COMPLETED, started_at=at(0))
    found = with_errors(replace(WEB, update_status=status), TASK)
    assert [problem.id for problem in found] == ["requests/web", "service/web"]


def test_program_on_another_port_is_a_problem_until_the_route_or_the_port_changes() -> None:
    web = make_service("web", labelled("web", "a.test:81"))
    entry = WrongPort(task="t", port=81, listeners=("0.0.0.0:3000",), open_ports=(3000,))

    def found(service: StoredObject, *entries: WrongPort) -> list[Problem]:
        usages = {"n1": HostUsage(wrong_ports=entries)}
        every = problems(PROXY, service, make_task("t", web), usages=usages)
        return [problem for problem in every if "web" in problem.services]

    (problem,) = found(web, entry)
    assert problem.reason == "The route names port 81, but web listens on 0.0.0.0:3000."
    assert "a.test:3000" in problem.actions[0].command
    assert not found(web)
    assert not found(replace(web, spec=labelled("web", "a.test:3000")), entry)
