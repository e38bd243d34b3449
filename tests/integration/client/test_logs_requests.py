"""`shoal logs --requests`, and the logs of a service that belongs to no app."""

import json

import pytest

from shoal.cli.__main__ import main
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.logs.requests import parse_request
from shoal.model.logs.search import LogEntry, LogPage
from tests.builders import START
from tests.integration.client.test_history_commands import SHOP, answer  # noqa: F401

REQUESTS = "/shoal/v1/requests"
TEXTS = (
    "ERROR 502 0.004s POST a.test/cart shop_web.1.one 192.0.2.9",
    "WARN 200 12.500s GET a.test/report shop_web.2.two 192.0.2.9",
    "ERROR 503 0.000s GET a.test/ - 192.0.2.9 answered by the ingress",
    "ERROR 7 more failed requests were not recorded",
)


def entry(text: str, task: str = "shop_web.failed") -> LogEntry:
    return LogEntry(
        time="2026-01-01T00:00:00.123456789Z",
        task=task,
        host="m1",
        stream="stdout",
        level="",
        text=text,
        request=parse_request(text),
    )


@pytest.fixture
def shop(answer):  # noqa: F811
    service = ServiceStatus(name="web", id="s", image="a", state="running", mode="replicated")
    status = AppStatus(name="shop", version=1, services=[service])
    task = {"ID": "two", "Slot": 2, "ServiceID": "s", "NodeID": "m1", "DesiredState": "running"}
    tasks = [task | {"Status": {"Timestamp": START, "State": "running"}}]
    page = LogPage(lines=tuple(map(entry, TEXTS)))
    answer({SHOP: status, "/shoal/v1/apps": [status], "/tasks": tasks, REQUESTS: page})
    return answer


def test_each_request_is_a_line_with_its_replica(shop, capfd):
    assert main(["logs", "shop", "--requests"]) == 0
    assert capfd.readouterr().out.replace("2026-01-01T00:00:00.123Z  ", "").splitlines() == [
        "502   0.004s  POST a.test/cart  web.1  192.0.2.9",
        "200  12.500s  GET a.test/report  web.2  192.0.2.9",
        "503   0.000s  GET a.test/  -  192.0.2.9  (answered by the ingress)",
        "shop_web: 7 more failed requests were not recorded",
    ]


@pytest.mark.parametrize(
    ("words", "statuses"),
    [("shop/web.2", [200, 0]), ("shop --task one", [502, 0]), ("shop -n 2", [503, 0])],
)
def test_requests_are_selected_by_replica_task_or_number(shop, capfd, words, statuses):
    assert main(["logs", "--requests", "--json", *words.split()]) == 0
    lines = map(json.loads, capfd.readouterr().out.splitlines())
    assert [line["Status"] for line in lines] == statuses


@pytest.mark.parametrize("warning", ["", "Requests of w1 are missing: its Traefik is old"])
def test_empty_list_succeeds_only_if_all_nodes_record(shop, capfd, warning):
    shop({REQUESTS: LogPage(warnings=(warning,) if warning else ())})
    assert main(["logs", "shop", "--requests"]) == int(bool(warning))
    printed = capfd.readouterr().err
    assert warning in printed
    assert ("no recorded requests" in printed) == (not warning)


def test_running_service_outside_apps_has_a_log(shop, capfd):
    page = LogPage(lines=(entry("started", "shoal-ingress.node.task"),))
    shop(
        {"/services/shoal-ingress": {"Spec": {"Name": "shoal-ingress"}}, "/shoal/v1/logs": page}
    )
    assert main(["logs", "shoal-ingress"]) == 0
    assert capfd.readouterr().out == "shoal-ingress.m1 | started\n"
