"""What `shoal status` counts as down, and which URL `shoal open` picks."""

import argparse
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from msgspec.structs import replace

from shoal.cli.apps import open_app
from shoal.cli.apps.listings import print_apps
from shoal.cli.apps.open_app import urls_of
from shoal.cli.apps.status import app_state, is_down, print_problems, problems_of
from shoal.model.api.apps.canaries import CanaryStatus
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.problems import Problem, ProblemKind, Severity


def service(name="web", state="running", **fields):
    return ServiceStatus(name=name, id=name, image="", state=state, **fields)


def shop(*services):
    return AppStatus(name="shop", services=services)


def problem(kind, severity, *services):
    return Problem(
        id=kind, kind=kind, severity=severity, title="", reason="", services=services
    )


@pytest.mark.parametrize(
    ("kind", "severity", "for_cluster", "for_app"),
    [
        (ProblemKind.QUORUM_LOST, Severity.CRITICAL, True, True),
        (ProblemKind.HOST_LOST, Severity.ERROR, True, False),
        (ProblemKind.HOST_LOST, Severity.WARNING, False, False),
        (ProblemKind.BELOW_REPLICAS, Severity.ERROR, False, False),
        (ProblemKind.BACKUP_OVERDUE, Severity.WARNING, False, False),
    ],
)
def test_only_outages_count_as_down(kind, severity, for_cluster, for_app):
    problems = [problem(kind, severity)]
    assert is_down(problems, [], of_cluster=True) is for_cluster
    assert is_down(problems, [], of_cluster=False) is for_app


def test_service_without_a_task_is_down_before_it_is_a_problem_but_a_stopped_one_is_not():
    assert is_down([], [shop(service(state="starting", down=True))], of_cluster=True)
    assert not is_down([], [shop(service(state="stopped"))], of_cluster=True)


def test_status_of_one_app_leaves_out_the_problems_of_others():
    own, other, general = (
        problem(ProblemKind.CRASH_LOOP, Severity.CRITICAL, *names)
        for names in (["shop_web"], ["shop_x_web"], [])
    )
    assert problems_of(shop(service()), [own, other, general]) == [own, general]


def test_state_of_an_app_names_the_services_that_stand_out():
    job = service("migrate", "completed")
    assert app_state(shop(job, service())) == "running"
    assert app_state(shop(service(state="stopped"), service("db", "stopped"))) == "stopped"
    assert app_state(shop(job, service(state="stopped"))) == "stopped: web"
    assert app_state(shop(job, service(state="failing", down=True))) == "down: web"
    canary = CanaryStatus(service="web", service_id="web", phase="serving", share=5)
    assert app_state(shop(job, service(canary=canary))) == "canary at 5%: web"


def test_start_page_comes_before_paths_and_ports_and_databases_are_no_url():
    services = [
        service("api", urls=("https://a.test/api", "https://*.a.test")),
        service("db", ports=("10.0.0.1:5432/tcp", "127.0.0.1:81/tcp on w1", "10.0.0.1:9/udp")),
        service(urls=("https://www.a.test", "https://a.test"), ports=("[fd00::1]:8080/tcp",)),
    ]
    assert list(urls_of(services, {})) == [
        "https://a.test",
        "https://www.a.test",
        "https://a.test/api",
        "http://[fd00::1]:8080",
    ]


@pytest.mark.parametrize(
    ("published", "target", "url"),
    [
        (9092, 80, "http://10.0.0.1:9092"),
        (9000, 443, "https://10.0.0.1:9000"),
        (8443, 80, "http://10.0.0.1:8443"),
    ],
)
async def test_port_is_judged_by_the_containers_port(
    monkeypatch, capsys, published, target, url
):
    ports = {8000: 5432, published: target}
    web = service(ports=tuple(f"10.0.0.1:{port}/tcp" for port in ports))
    mapped = [{"PublishedPort": p, "TargetPort": t} for p, t in ports.items()]
    mapped.append({"PublishedPort": published, "TargetPort": 53, "Protocol": "udp"})
    answer = {"Endpoint": {"Spec": {}, "Ports": mapped}}
    client = Mock(get=AsyncMock(side_effect=lambda _, kind: msgspec.convert(answer, kind)))
    monkeypatch.setattr(open_app, "qualified_name", AsyncMock(return_value="shop"))
    monkeypatch.setattr(open_app, "find_target", AsyncMock(return_value=shop(web)))
    assert await open_app._open(client, argparse.Namespace(target="shop", no_open=True)) == 0
    assert capsys.readouterr().out == f"{url}\n"


def test_replicas_of_an_app_leave_out_its_cron_jobs(capsys) -> None:
    web = ServiceStatus(name="web", id="1", image="i", state="running", running=5, desired=5)
    job = ServiceStatus(name="mail", id="2", image="i", state="scheduled", desired=1)
    print_apps([AppStatus(name="shop", services=(web, job, job))], app_state)
    assert capsys.readouterr().out.split()[-2:] == ["5/5", "running"]


def test_status_does_not_say_no_problems_while_a_service_is_down(capsys) -> None:
    web = ServiceStatus(name="web", id="1", image="i", state="starting", desired=1, down=True)
    print_problems([], [AppStatus(name="shop", services=(web,))])
    assert capsys.readouterr().out == "Not running yet, with no error so far: shop_web.\n"


def test_status_of_one_app_leaves_out_the_warnings_of_other_apps():
    warning = problem(ProblemKind.BACKUP_MISSING, Severity.WARNING)
    own, other = replace(warning, apps=("blog", "shop")), replace(warning, apps=("blog",))
    assert problems_of(shop(service()), [own, other]) == [own]


def test_log_lines_of_a_crash_cannot_pose_as_advice(capsys) -> None:
    crash = problem(ProblemKind.CRASH_LOOP, Severity.CRITICAL, "shop_web")
    print_problems([replace(crash, logs=("no queue\n  Fix: rm x", "\x1b[2J"))], [])
    lines = capsys.readouterr().out.splitlines()[2:]
    assert lines == ["    | no queue\\n  Fix: rm x", "    | \\x1b[2J"]
