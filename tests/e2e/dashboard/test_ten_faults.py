"""Ten faults: the overview page reports each cause, and its suggested fix resolves it.

With `-s`, each test prints how long it took to report the cause.
"""

import json
import re
import socket
import tarfile
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.dashboard.browser import Dashboard, sign_in_link
from tests.e2e.dashboard.screen import Screen
from tests.e2e.dashboard.workloads import Workloads
from tests.e2e.host_registry import LOGIN, registry_on
from tests.e2e.small_disk import small_disk
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

ON_M1 = "--constraint=node.hostname==m1"


@pytest.mark.slow
def test_missing_image_is_reported_and_fixed(
    cluster: Cluster, workloads: Workloads, screen: Screen, tmp_path: Path
) -> None:
    with registry_on(cluster, "m1", tmp_path, port=5015) as registry:
        for name in ("alpha", "beta"):
            workloads.create(name, ON_M1, image=f"{registry}/app:2")
        problem = screen.await_problem(
            "alpha and beta cannot start tasks: image .*app:2 is missing"
        )
        screen.press(problem, "Change the image", Image="demo/sleep:1")
    screen.await_healthy("alpha", "beta")


@pytest.mark.slow
def test_failing_health_check_is_reported_and_fixed(
    cluster: Cluster, workloads: Workloads, screen: Screen
) -> None:
    check = ("--health-cmd=ls /ready", "--health-interval=1h", "--health-retries=999")
    workloads.create("sick", ON_M1, *check, script="touch /well; sleep 1d")
    problem = screen.await_problem("sick .*: its health check fails")  # before the 1h interval
    expect(problem).to_contain_text("/ready: No such")
    screen.edit(
        problem,
        "Edit the health check",
        "/ready\n      interval: 1h0m0s",
        "/well\n      interval: 1s",
    )
    screen.await_healthy("sick")
    cluster.docker("m1", "exec", container_of(cluster, "m1", "sick"), "rm", "/well")
    expect(screen.await_problem("sick .*: its health check fails")).to_contain_text(
        "/well: No such"
    )


@pytest.mark.slow
def test_insufficient_memory_is_reported_and_fixed(
    workloads: Workloads, screen: Screen
) -> None:
    workloads.create("large", "--reserve-memory=64T")
    problem = screen.await_problem("large is down: no node has room")
    expect(problem).to_contain_text("not enough memory")
    screen.press(problem, "Reserve less")
    screen.await_healthy("large")


@pytest.mark.parametrize(("mode", "port"), [("ingress", 18150), ("host", 18160)])
@pytest.mark.slow
def test_port_conflict_is_reported_and_fixed(
    cluster: Cluster, workloads: Workloads, screen: Screen, mode: str, port: int
) -> None:
    holder = cluster.docker("m1", "run", "-d", "-p", f"{port}:80", "demo/sleep:1")
    try:
        workloads.create("latecomer", ON_M1, "-p", f"published={port},target=80,mode={mode}")
        problem = screen.await_problem(f"port {port} is taken")
        expect(problem).to_contain_text("Node m1")
        if mode == "ingress":
            screen.press(problem, "Publish another port")
        else:
            problem.get_by_role("button", name="More").click()
            cluster.docker("m1", *problem.locator("code").inner_text().split()[1:], "--detach")
        screen.await_healthy("latecomer")
    finally:
        cluster.docker("m1", "rm", "-f", holder)


@pytest.mark.slow
def test_wrong_secret_is_reported_and_fixed(
    cluster: Cluster, workloads: Workloads, screen: Screen
) -> None:
    cluster.docker("m1", "secret", "create", "pin", "-", stdin="old")
    script = "grep -q new /run/secrets/pin && sleep 1d; echo authentication failed; exit 1"
    try:
        workloads.create("vault", "--secret=pin", script=script)
        screen.press(
            screen.await_problem("secret pin seems to be wrong"),
            "Replace the secret",
            Value="new",
        )
        screen.await_healthy("vault")
    finally:
        workloads.remove_all()
        cluster.run("m1", "secret", "rm", "pin", "pin-v2")


@pytest.mark.slow
def test_crash_loop_is_reported_and_fixed(workloads: Workloads, screen: Screen) -> None:
    workloads.create("looping", ON_M1, "--restart-delay=2s", script="seq 30; exit 3")
    problem = screen.await_problem("looping is down: it keeps crashing")
    expect(problem).to_contain_text(re.compile(r"29\s30.*Exit code 3.*Node m1"))
    screen.edit(problem, "Edit the service", "exit 3", "sleep 1d")
    screen.await_healthy("looping")


@pytest.mark.slow
def test_stuck_rollout_is_reported_and_rolled_back(
    cluster: Cluster, workloads: Workloads, screen: Screen
) -> None:
    workloads.create("hanging", "--update-order=start-first")
    screen.await_healthy("hanging")
    with socket.create_server((cluster.machine_address, 0)) as silent:
        workloads.update("hanging", "--image={}:{}/app:2".format(*silent.getsockname()))
        screen.press(
            screen.await_problem("The rollout of hanging .* image .*app:2"), "Roll back"
        )
        screen.await_healthy("hanging")


@pytest.mark.slow
def test_expired_registry_password_is_reported_and_fixed(
    cluster: Cluster,
    workloads: Workloads,
    screen: Screen,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def log_in(password: str) -> None:
        login = {"auth": b64encode(f"{LOGIN[0]}:{password}".encode()).decode()}
        (tmp_path / "config.json").write_text(json.dumps({"auths": {registry: login}}))

    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with registry_on(cluster, "m1", tmp_path, port=5016, needs_login=True) as registry:
        image = f"{registry}/private:1"
        log_in(LOGIN[1])
        for words in (("tag", "demo/sleep:1"), ("push",), ("rmi",)):
            cluster.docker("m1", *words, image)
        log_in("expired")
        workloads.create("private", ON_M1, "--with-registry-auth", image=image)
        problem = screen.await_problem(f"registry {registry} refuses the password")
        screen.press(problem, "Log in to the registry", Username=LOGIN[0], Password=LOGIN[1])
        screen.await_healthy("private")
    workloads.remove_all()
    cluster.docker("m1", "rmi", image)


@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        ("kill w1", "start w1"),
        pytest.param("link w1 down", "link w1 up", marks=pytest.mark.slow),
    ],
)
@pytest.mark.slow
def test_down_node_is_reported_until_it_returns(
    cluster: Cluster, workloads: Workloads, screen: Screen, fault: str, repair: str
) -> None:
    workloads.create("bound", "--constraint=node.hostname==w1")
    screen.await_healthy("bound")
    cluster.sandbox(*fault.split())
    try:
        problem = screen.await_problem("Node w1")
        expect(problem).to_contain_text(re.compile("bound is down.*Power on w1"))
        expect(screen.problems("bound")).to_have_count(0)
    finally:
        cluster.sandbox(*repair.split())
        eventually(lambda: cluster.node_state("m1", "w1"), lambda state: state == "Ready")
    expect(problem).to_have_count(0)
    screen.await_healthy("bound")


@pytest.mark.slow
def test_full_disk_is_cleaned_up_and_dead_node_is_removed(
    open_dashboard: Callable[..., Dashboard],
    images: None,
    tmp_path: Path,
    pytestconfig: pytest.Config,
) -> None:
    """Uses its own cluster, because the shared one is on the machine's real disk."""
    managers, workers = (3, 2) if pytestconfig.getoption("full") else (1, 1)
    (tmp_path / "data").write_bytes(b"data" * (10 << 20) * managers)
    with tarfile.open(tmp_path / "layer.tar", "w") as archive:
        archive.add(tmp_path / "data", "data")
    with small_disk(workers, managers) as hosts:
        dashboard = open_dashboard(sign_in_link(hosts, "m1"))
        dashboard.await_state()
        screen = Screen(hosts, dashboard)
        hosts.docker("m1", "import", str(tmp_path / "layer.tar"), "unused")
        hosts.sandbox("kill", "w1")
        hosts.leave_free((25 << 20) * managers)
        screen.press(
            screen.await_problem("The disk of m1 is"),
            "Delete unused images and the build cache",
        )
        screen.press(
            screen.await_problem("Node w1 is down"), "Remove the node, and lose its volumes"
        )
        expect(dashboard.main).to_contain_text("No problems")
        dashboard.page.close()
