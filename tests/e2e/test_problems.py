"""Ten faults on real daemons: the first screen names each cause, and its advice ends it.

With `-s`, each test prints how long after the fault its cause was named.
"""

import json
import subprocess
import tarfile
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.cluster import eventually
from tests.e2e.host_registry import LOGIN, registry_on
from tests.e2e.small_disk import SmallDisk, small_disk

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(240)]

SLEEPS = ("busybox", "sleep", "1d")
ON_M1 = ("--constraint", "node.hostname==m1")


class Screen:
    """The live state as an open page has it, and the requests that the page would send."""

    def __init__(self, cluster: SmallDisk, lines: Path) -> None:
        self.cluster = cluster
        self._lines = lines
        socket = cluster.run_directory("m1") / "docker.sock"
        self.curl = ("curl", "-sN", "--fail-with-body", "--unix-socket", str(socket))

    def docker(self, *words: str, stdin: str = "") -> str:
        return self.cluster.docker("m1", *words, stdin=stdin)

    def create(self, name: str, *words: str) -> None:
        quick = ("--no-resolve-image", "--restart-delay=1s", "--stop-signal=KILL")
        self.docker("service", "create", "-d", "--name", name, *quick, *words)

    def problems(self) -> list[Any]:
        changes = map(json.loads, reversed(self._lines.read_bytes().split(b"\n")[:-1]))
        return next((one["Problems"] for one in changes if "Problems" in one), [])

    def names(self, title: str, has: Callable[[Any], object] = bool) -> Any:
        """Wait for a problem with such a title and such evidence."""

        def found(problems: list[Any]) -> list[Any]:
            return [one for one in problems if title in one["Title"] and has(one)]

        begun = time.monotonic()
        problem = found(eventually(self.problems, lambda seen: bool(found(seen))))[0]
        print(f"\n{time.monotonic() - begun:.1f} s: {problem['Title']}. {problem['Reason']}")  # noqa: T201
        return problem

    def post(self, path: str, body: object) -> Any:
        command = [*self.curl, "--json", json.dumps(body), f"http://docker{path}"]
        done = subprocess.run(command, capture_output=True, check=False)
        assert done.returncode == 0, done.stdout
        return json.loads(done.stdout or "null")

    def press(self, problem: Any, label: str, **typed: str) -> None:
        action = action_of(problem, label)
        inputs = {one["Name"]: typed.get(one["Name"], one["Value"]) for one in action["Inputs"]}
        self.post(action["Request"]["Path"], action["Request"]["Body"] | inputs)

    def run_command(self, problem: Any, label: str) -> None:
        self.docker(*action_of(problem, label)["Command"].split()[1:], "--detach")

    def edit(self, problem: Any, label: str, old: str, new: str) -> None:
        path = "/shoal/v1" + action_of(problem, label)["Link"].removesuffix("/spec")
        text = self.cluster.call("m1", f"{path}/source")["Text"]
        (request,) = self.post(f"{path}/preview", {"Text": text.replace(old, new)})["Requests"]
        self.post(request["Path"], request["Body"])

    def is_well_with(self, *services: str) -> None:
        for service in services:
            self.cluster.await_running("m1", service, 1)
        eventually(self.problems, lambda problems: not problems)


def action_of(problem: Any, label: str) -> Any:
    return {one["Label"]: one for one in problem["Actions"]}[label]


@pytest.fixture(scope="module")
def hosts(images: None) -> Iterator[SmallDisk]:
    with small_disk(workers=1) as made:
        yield made


@pytest.fixture
def screen(hosts: SmallDisk, tmp_path: Path) -> Iterator[Screen]:
    lines = tmp_path / "state"
    made = Screen(hosts, lines)
    follow = [*made.curl, "http://docker/shoal/v1/state"]
    with lines.open("wb") as file, subprocess.Popen(follow, stdout=file) as page:
        yield made
        page.kill()
    if services := made.docker("service", "ls", "-q").split():
        made.docker("service", "rm", *services)


def test_a_missing_image(screen: Screen, tmp_path: Path) -> None:
    with registry_on(screen.cluster, "m1", tmp_path) as registry:
        for name in ("api", "jobs"):
            screen.create(name, *ON_M1, f"{registry}/app:2", "sleep", "1d")
        problem = screen.names(
            f"api and jobs cannot start tasks: image {registry}/app:2 is missing"
        )
    screen.press(problem, "Change the image", Image="busybox")
    screen.is_well_with("api", "jobs")


def test_a_failing_health_check(screen: Screen) -> None:
    screen.create("sick", "--health-cmd=ls /ready", "--health-interval=500ms", *SLEEPS)
    problem = screen.names("its health check fails", lambda p: "/ready: No such" in p["Reason"])
    screen.edit(problem, "Edit the health check", "/ready", "/bin")
    screen.is_well_with("sick")


def test_no_room(screen: Screen) -> None:
    screen.create("large", "--reserve-memory=64T", *SLEEPS)
    problem = screen.names("large is down: no host has room")
    assert "not enough memory" in problem["Reason"]
    screen.press(problem, "Reserve less")
    screen.is_well_with("large")


@pytest.mark.parametrize("mode", ["ingress", "host"])
def test_a_taken_port(screen: Screen, mode: str) -> None:
    port = {"ingress": 8080, "host": 8090}[mode]
    screen.docker("run", "-d", "--name", mode, "-p", f"{port}:80", *SLEEPS)
    screen.create("web", *ON_M1, "-p", f"published={port},target=80,mode={mode}", *SLEEPS)
    problem = screen.names(f"port {port} is taken", lambda p: p["Hosts"] == ["m1"])
    follow = screen.press if mode == "ingress" else screen.run_command
    follow(problem, "Publish another port")
    screen.is_well_with("web")


def test_a_wrong_secret(screen: Screen) -> None:
    screen.docker("secret", "create", "key", "-", stdin="old")
    script = "grep -q new /run/secrets/key && sleep 1d; echo authentication failed; exit 1"
    screen.create("db", "--secret=key", "busybox", "sh", "-c", script)
    screen.press(
        screen.names("secret key seems to be wrong"), "Replace the secret", Value="new"
    )
    screen.is_well_with("db")


def test_a_crash_loop(screen: Screen) -> None:
    screen.create("loop", *ON_M1, "busybox", "sh", "-c", "seq 30; exit 3")
    last_lines = [str(number) for number in range(11, 31)]
    problem = screen.names("loop is down: it keeps crashing", lambda p: p["Logs"] == last_lines)
    assert (problem["ExitCode"], problem["Hosts"]) == (3, ["m1"])
    screen.edit(problem, "Edit the service", "exit 3", "sleep 1d")
    screen.is_well_with("loop")


def test_a_stuck_rollout(screen: Screen) -> None:
    screen.create("shop", "--update-order=start-first", *SLEEPS)
    screen.is_well_with("shop")
    screen.docker("service", "update", "-d", "--constraint-add=node.labels.ssd==1", "shop")
    problem = screen.names("The rollout of shop is stuck: no host is suitable")
    assert "node.labels.ssd" in problem["Reason"]
    screen.press(problem, "Roll back")
    screen.is_well_with("shop")


def test_an_expired_registry_password(
    screen: Screen, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def log_in(password: str) -> None:
        login = {"auth": b64encode(f"{LOGIN[0]}:{password}".encode()).decode()}
        (tmp_path / "config.json").write_text(json.dumps({"auths": {registry: login}}))

    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    with registry_on(screen.cluster, "m1", tmp_path, port=5001, needs_login=True) as registry:
        image = f"{registry}/private:1"
        log_in(LOGIN[1])
        for words in (("tag", "busybox"), ("push",), ("rmi",)):
            screen.docker(*words, image)
        log_in("expired")
        screen.create("private", *ON_M1, "--with-registry-auth", image, "sleep", "1d")
        problem = screen.names(f"registry {registry} refuses the password")
        screen.press(problem, "Log in to the registry", Username=LOGIN[0], Password=LOGIN[1])
        screen.is_well_with("private")


def test_a_lost_host(screen: Screen) -> None:
    screen.create("bound", "--constraint=node.hostname==w1", *SLEEPS)
    screen.is_well_with("bound")
    screen.cluster.sandbox("kill", "w1")
    try:
        screen.names("Host w1")
        problem = screen.names("Host w1 is down", lambda p: p["Services"] == ["bound"])
        eventually(screen.problems, lambda problems: len(problems) == 1)
        assert problem["Actions"][0]["Label"].startswith("Switch w1 on")
    finally:
        screen.cluster.sandbox("start", "w1")
    screen.is_well_with("bound")


def test_a_full_disk(screen: Screen, tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(b"data" * (10 << 20))
    with tarfile.open(tmp_path / "layer.tar", "w") as archive:
        archive.add(tmp_path / "data", "data")
    screen.docker("import", str(tmp_path / "layer.tar"), "unused")
    screen.docker("create", "busybox", "true")  # keeps that image for other tests
    screen.cluster.leave_free(25 << 20)
    screen.press(screen.names("The disk of m1 is"), "Remove unused images")
    screen.is_well_with()
    screen.cluster.make_room()
