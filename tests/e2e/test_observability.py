"""Logs, charts and metrics of two hosts with a `metrics_address`, and a real Prometheus."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from shoal.model.api.metrics import METRICS, PREFIX
from tests.e2e.cluster import ROOT, Cluster, container_of
from tests.loopback import free_port
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

CURL = ("curl", "-sN", "-m", "120", "--noproxy", "*")
CREATE = ("m1", "service", "create", "-d", "--no-resolve-image", "--name")


def curl(*words: str) -> str:
    return subprocess.run([*CURL, *words], capture_output=True, text=True, check=False).stdout


def at_socket(cluster: Cluster, path: str, **query: object) -> tuple[str, ...]:
    socket = cluster.run_directory("m1") / "docker.sock"
    return "--unix-socket", str(socket), f"http://docker{path}?{urlencode(query)}"


def ask(cluster: Cluster, route: str, **query: object) -> Any:
    return json.loads(curl(*at_socket(cluster, f"/shoal/v1/{route}", **query)))


def visit_site(cluster: Cluster) -> str:
    return curl(
        "-k", "--connect-to", f"::{cluster.hosts['w1']['address']}:", "https://site.test"
    )


@contextmanager
def running(*command: str) -> Iterator[Iterator[str]]:
    """Run a program and yield its output lines."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield iter(process.stdout or ())
        finally:
            process.kill()


@pytest.fixture(scope="module")
def two(images: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two nodes, with the service `site` on w1 behind the ingress."""
    shoal, program = (
        Path(sys.executable).with_name("shoal"),
        tmp_path_factory.mktemp("m") / "shoal",
    )
    program.write_text(f'#!/bin/sh\nexec {shoal} "$@" --metrics-address 0.0.0.0:9323\n')
    program.chmod(0o755)
    found = Cluster(f"ob{os.getpid() % 100000}")
    try:
        with pytest.MonkeyPatch.context() as then:
            then.setenv("SHOAL_SANDBOX_PROGRAM", str(program))
            found.up(1, 1)
        for image in ("busybox-latest", "demo-web-1"):
            found.load(image)
        found.docker(
            *(
                *CREATE,
                "site",
                "--constraint=node.hostname==w1",
                "--limit-memory=64m",
                "--init",
            ),
            *("--health-cmd=true", "--health-interval=2s"),
            *("--label=shoal.ingress.host=site.test", "demo/web:1"),
        )
        found.await_running("m1", "site", 1)  # only an update of a running service gets a state
        found.docker("m1", "service", "update", "-d", "--force", "site")
        switch = ["ingress", "-H", found.hosts["m1"]["docker_host"], "on"]
        subprocess.run([shoal, *switch, "--traefik", tool("traefik")], check=True)
        eventually(partial(visit_site, found), lambda page: "demo/web" in page)
        yield found
    finally:
        found.sandbox("down")


def test_prometheus_discovers_nodes_and_answers_grafana_queries(
    two: Cluster, tmp_path: Path
) -> None:
    guide = (ROOT / "docs/guides/monitoring.md").read_text()
    example = guide.partition("```yaml")[2].partition("```")[0]
    settings, address = tmp_path / "prometheus.yml", f"127.0.0.1:{free_port()}"
    settings.write_text(
        example.replace("/run/shoal", str(two.run_directory("m1"))).replace("15s", "3s")
    )
    board = (ROOT / "deploy/grafana.json").read_text().replace("$__rate_interval", "5m")
    panels = json.loads(board.replace("$host", ".+").replace("$service", ".+"))["panels"]

    def series(query: str) -> list[dict[str, str]]:
        answer = curl("-f", f"http://{address}/api/v1/query?{urlencode({'query': query})}")
        return (
            [result["metric"] for result in json.loads(answer)["data"]["result"]]
            if answer
            else []
        )

    def scraped() -> set[str]:
        names = (labels["__name__"] for labels in series(f'{{__name__=~"{PREFIX}.*"}}'))
        return {re.sub(f"^{PREFIX}|_(bucket|sum|count)$", "", name) for name in names}

    flags = (f"--config.file={settings}", f"--storage.tsdb.path={tmp_path}/data")
    with running("prometheus", *flags, f"--web.listen-address={address}"):
        # The cluster has no replicated volume, canary or autoscaled service.
        absent = re.compile("volume_|service_(canary_|min_|max_|asleep)")
        expected = {name for name in METRICS if not absent.match(name)}
        eventually(lambda: scraped() ^ expected, lambda odd: not odd, pause=0.5)
        eventually(
            lambda: {labels["instance"] for labels in series("up == 1")}, {"m1", "w1"}.__eq__
        )
        for target in (query for panel in panels for query in panel.get("targets", ())):
            eventually(partial(series, target["expr"]), bool, pause=0.5)
        variables = re.findall(r"label_values\((\w+), (\w+)\)", board)
        eventually(
            lambda: {labels[label] for metric, label in variables for labels in series(metric)},
            {"m1", "w1", "site"}.issubset,
        )


@pytest.mark.parametrize(("host", "socket"), [("m1", "docker-readonly"), ("w1", "docker")])
def test_sockets_serve_prometheus_and_openmetrics_formats(
    two: Cluster, host: str, socket: str
) -> None:
    where = (
        "--unix-socket",
        f"{two.run_directory(host)}/{socket}.sock",
        "http://docker/metrics",
    )
    text = curl(*where)
    assert f'shoal_node_info{{node="{host}"' in text
    subprocess.run(["promtool", "check", "metrics"], input=text, text=True, check=True)
    assert curl("-H", "Accept: application/openmetrics-text", *where).endswith("\n# EOF\n")


def test_the_metrics_address_serves_nothing_else(two: Cluster) -> None:
    for path in ("info", "containers/json", "shoal/v1/logs", "shoal/v1/host/charts"):
        assert "page not found" in curl(f"http://{two.hosts['m1']['address']}:9323/{path}")


def test_charts_show_a_services_usage_requests_and_restarts(two: Cluster) -> None:
    def totals(**query: str) -> dict[str, float]:
        visit_site(two)
        series = ask(two, "charts", minutes=15, **query)["Series"]
        return {name: sum(filter(None, values)) for name, values in series.items()}

    two.docker(*CREATE, "job", "--mode=replicated-job", "busybox", "true")
    two.docker(*CREATE, "quitter", "--restart-delay=1h", "busybox", "true")
    eventually(lambda: two.docker("m1", "service", "ps", "job"), lambda t: "Complete" in t)
    eventually(lambda: totals(service="quitter")["restarts"], lambda count: count == 1)
    assert totals(service="job")["restarts"] == 0
    used = ("cpu", "memory", "received", "sent", "requests")
    eventually(lambda: totals(service="site"), lambda sums: all(sums[name] for name in used))
    assert totals(service="site", node="m1")["memory"] == 0
    eventually(lambda: totals(node="m1")["memory"], lambda used: used > 0)


@pytest.mark.slow
def test_logs_outlive_the_agent_the_task_and_the_service(two: Cluster) -> None:
    def say(text: str) -> None:
        two.docker("w1", "exec", speaker, "sh", "-c", f"echo {text} >/proc/1/fd/1")

    with running(*CURL, *at_socket(two, "/shoal/v1/logs", service="talk", follow=1)) as pages:
        assert json.loads(next(pages))["Lines"] == []
        lines = ((n["Host"], n["Text"]) for page in pages for n in json.loads(page)["Lines"])
        command = ("busybox", "sh", "-c", "echo hello; exec sleep 999")
        two.docker(*CREATE, "talk", "--mode=global", "--init", *command)
        assert {next(lines), next(lines)} == {("m1", "hello"), ("w1", "hello")}
        two.await_running("m1", "talk", 2)  # output can arrive before the task is running
        speaker = container_of(two, "w1", "talk")
        say("before")
        assert next(lines) == ("w1", "before")
        two.sandbox("kill", "w1", "agent")
        eventually(lambda: two.call("w1", "/version"), bool)
        say("after")
        assert next(lines) == ("w1", "after")
    two.docker("m1", "service", "rm", "talk")
    eventually(
        lambda: two.docker("w1", "ps", "-aq", "-f", f"id={speaker}"), lambda left: not left
    )
    kept = eventually(
        lambda: ask(two, "logs", service="talk", search="^(bef|aft)"),
        lambda page: [line["Text"] for line in page.get("Lines", ())] == ["before", "after"],
    )["Lines"]
    assert ask(two, "logs", task=kept[0]["Task"], after=kept[0]["Time"])["Lines"] == kept[1:]
    shoal_logs = [*two.shoal, "logs", "-H", two.hosts["m1"]["docker_host"], "-an1", "talk"]
    printed = subprocess.check_output(shoal_logs, text=True).splitlines()
    assert [line for line in printed if "w1" in line] == ["talk.w1 | after"]


@pytest.mark.slow
def test_invalid_and_catastrophic_search_patterns_are_rejected(two: Cluster) -> None:
    two.docker(*CREATE, "letters", "--mode=replicated-job", "busybox", "echo", "a" * 60 + "!")
    eventually(lambda: ask(two, "logs", service="letters")["Lines"], bool, pause=0.5)
    assert "missing )" in ask(two, "logs", service="letters", search="(a")["message"]
    assert "was stopped" in ask(two, "logs", service="letters", search="(a+)+$")["message"]
