"""End-to-end tests for the audit log and alerts."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.servers.http_receiver import HttpReceiver, http_receiver

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


def shoal(cluster: Cluster, *words: str, stdin: str = "") -> str:
    command = [*cluster.shoal, *words, "-H", cluster.hosts["m1"]["docker_host"]]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def audit(cluster: Cluster, *words: str) -> list[Any]:
    return [json.loads(line) for line in shoal(cluster, "audit", "--json", *words).splitlines()]


def test_audit_log_covers_cluster_and_all_nodes(cluster: Cluster, tmp_path: Path) -> None:
    socket = cluster.hosts["m1"]["docker_host"].removeprefix("unix://")
    for_curl = [
        f"-v{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if Path(path).exists()
    ]
    cluster.docker("w1", "run", "-d", "--name=audited", "-eA=t0ken", "busybox", "sleep", "600")
    try:
        eventually(lambda: cluster.run("m1", "exec", "audited", "echo", "t0ken").stdout, bool)
        eventually(
            lambda: cluster.run("m1", "cp", "audited:/etc/hosts", str(tmp_path)).returncode,
            lambda code: code == 0,
        )
        cluster.docker("m1", "secret", "create", "audited", "-", stdin="t0ken")
        cluster.docker(
            *("m1", "run", "--rm", "--name=robot", f"-v{socket}:/api", *for_curl, "busybox"),
            *("/usr/bin/curl", "-sf", "--unix-socket", "/api", "-XDELETE"),
            *(
                "-H",
                'X-Shoal-Caller: {"Kind":"person","Name":"other"}',
                "http://d/secrets/audited",
            ),
        )
    finally:
        cluster.docker("w1", "rm", "-f", "audited")
    entries = eventually(
        lambda: audit(cluster, "audited"),
        lambda seen: any(entry.get("Host") == "w1" for entry in seen),
    )
    assert "t0ken" not in str(entries)
    done = [
        entry for entry in entries if not entry.get("Error")
    ]  # skip attempts that were retried
    callers = {
        (entry["Kind"], entry["Action"], entry.get("Host")): entry["Caller"] for entry in done
    }
    assert {key: (caller["Kind"], caller["Origin"]) for key, caller in callers.items()} == {
        ("container", "create", "w1"): ("user", "w1"),
        ("container", "start", "w1"): ("user", "w1"),
        ("container", "exec", "w1"): ("user", "m1"),
        ("container", "cp-out", "w1"): ("user", "m1"),
        ("container", "remove", "w1"): ("user", "w1"),
        ("secret", "create", None): ("user", "m1"),
        ("secret", "remove", None): ("container", "m1"),
    }
    assert callers["secret", "remove", None]["Name"] == "robot"


@pytest.fixture
def webhook(cluster: Cluster) -> Iterator[HttpReceiver]:
    with http_receiver(cluster.machine_address) as receiver:
        shoal(cluster, "alerts", "set", "--delay=0", "--repeat=1s")
        shoal(
            cluster,
            "alerts",
            "add",
            "webhook",
            receiver.url,
            "--token-stdin",
            stdin="t0ken\r\n",
        )
        yield receiver
        shoal(cluster, "alerts", "rm", "webhook")
        shoal(cluster, "alerts", "set", "--delay=15s", "--repeat=4h")


def test_crash_alert_includes_logs_and_is_resolved(
    cluster: Cluster, webhook: HttpReceiver
) -> None:
    def told(status: str) -> list[Any]:
        return [
            notice for notice in webhook.alerts("service/alerted") if notice["status"] == status
        ]

    cluster.docker(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name=alerted"),
        *("busybox", "sh", "-c", "echo no database; exit 3"),
    )
    try:
        alert = eventually(
            lambda: [
                notice
                for notice in told("firing")
                if "no database" in notice["logs"] and notice["exit_code"] == 3
            ],
            bool,
        )[0]
    finally:
        cluster.docker("m1", "service", "rm", "alerted")
    eventually(
        lambda: [notice["id"] for notice in told("resolved")], lambda ids: alert["id"] in ids
    )
    assert webhook.requests[0].headers["Authorization"] == "Bearer t0ken"
    wanted = {"service create", "task fail", "alert resolve", "service remove"}
    eventually(
        lambda: {
            f"{entry['Kind']} {entry['Action']}"
            for entry in audit(cluster, "--timeline", "alerted")
        },
        wanted.issubset,
    )
    assert alert["id"] in shoal(cluster, "alerts", "--all")


@pytest.mark.slow
def test_child_that_is_killed_for_memory_in_a_running_task_is_alerted(
    cluster: Cluster, webhook: HttpReceiver
) -> None:
    hog = "while true; do dd if=/dev/zero of=/dev/null bs=200M count=1; sleep 2; done"
    cluster.docker(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name=hungry"),
        *("--limit-memory=32M", "busybox", "sh", "-c", hog),
    )
    try:
        (alert, *_) = eventually(lambda: webhook.alerts("service/hungry"), bool, 90)
        assert alert["title"] == "hungry loses processes: it runs out of memory"
        assert "hungry loses processes" in shoal(cluster, "status")
    finally:
        cluster.docker("m1", "service", "rm", "hungry")
