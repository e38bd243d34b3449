"""The agent's git jobs, sent as the leader sends them, deploy to a real cluster."""

import json
import os
import signal
import subprocess
from pathlib import Path

import msgspec
import pytest

from shoal.model.api.routes.git_routes import GIT_JOB
from shoal.model.git.jobs import (
    DeployCommit,
    Deployed,
    GitEvent,
    GitJob,
    Unconfirmed,
    Untouched,
)
from shoal.model.git.reviews import review_app_name
from tests.contract.programs.test_git import over_ssh
from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.host_registry import registry_on
from tests.loopback import free_port
from tests.polling import eventually
from tests.servers.git_server import git_server

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

SERVICE = {
    "command": ["sleep", "3600"],
    "stop_grace_period": "0s",
    "deploy": {"update_config": {"monitor": "1ms"}},
}
DOCKERFILE = "FROM busybox\nCOPY . /app\n"


@pytest.fixture(scope="module")
def node(images):
    cluster = Cluster(f"j{os.getpid() % 100000}")
    try:
        cluster.up(1, 0)
        cluster.load("busybox-latest")
        yield cluster
    finally:
        cluster.sandbox("down")


class Source:
    """An app in the directory `app` of a repository."""

    def __init__(self, node, server, app):
        self.node, self.app, self.log = node, app, ""
        self.repository = server.create(app)
        self._remote = over_ssh(server, self.repository)
        self._token = self.shoal("token", "create", "--app", app).strip()

    def shoal(self, *words, cwd=None):
        command = [*self.node.shoal, "-H", self.node.hosts["m1"]["docker_host"], *words]
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def push(self, services, files=None, **sections):
        services = {name: SERVICE | keys for name, keys in services.items()}
        compose = json.dumps({"services": services, **sections})
        own = {"app/compose.yaml": compose, "app/Dockerfile": DOCKERFILE}
        return self.repository.push(own | (files or {}))

    def start(self, commit, **more):
        work = {"app": self.app, "branch": "main", "commit": commit, "path": "app"}
        work |= {"token": self._token, "request_id": os.urandom(8).hex(), **more}
        socket = self.node.hosts["m1"]["docker_host"].removeprefix("unix://")
        curl = [
            "curl",
            "-sN",
            "--unix-socket",
            socket,
            "--json",
            "@-",
            f"http://a{GIT_JOB.path()}",
        ]
        process = subprocess.Popen(curl, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        with process.stdin:
            process.stdin.write(msgspec.json.encode(GitJob(self._remote, DeployCommit(**work))))
        return process

    def deploy(self, commit, **more):
        with self.start(commit, **more) as process:
            events = [msgspec.json.decode(line, type=GitEvent) for line in process.stdout]
        self.log = "\n".join(line.text for event in events for line in event.lines)
        self.inputs = "".join(event.inputs for event in events)
        print(self.log, events[-1].result)  # noqa: T201 - shown on a failure
        return events[-1].result

    def inside(self, service, script):
        (container,) = self.node.containers_on("m1", f"{self.app}_{service}")
        return self.node.docker("m1", "exec", container, "sh", "-c", script)

    def history(self):
        return self.node.call("m1", f"/shoal/v1/apps/{self.app}/history")


@pytest.fixture
def source(node, request):
    with git_server(node.machine_address) as server:
        yield Source(node, server, request.node.name.split("_")[1])


def test_monorepo_restarts_only_what_a_commit_changes(source):
    binds = ["./site:/site:ro", "${PWD}/data:/data", "../shared/vars:/vars:ro"]
    web = {"build": ".", "image": "acme/web", "volumes": binds, "env_file": "../shared/vars"}
    files = {"app/site/a": "1", "app/data/a": "1", "shared/vars": "A=1"}
    first = source.push({"web": web, "worker": {"image": "acme/web"}}, files)
    assert source.deploy(first, request_id="first").changed
    assert source.inside("worker", "ls -A /app").split() == [
        "Dockerfile",
        "compose.yaml",
        "data",
        "site",
    ]
    source.inside("web", "echo kept > /data/new")
    running = source.node.containers()
    assert isinstance(source.deploy(first, request_id="first"), Deployed)
    assert not source.deploy(source.repository.push({"other/file": ""})).changed
    assert (
        source.deploy(source.repository.push({"other/file": "2"}), known_inputs=source.inputs)
        == Untouched()
    )
    assert source.node.containers() == running
    assert [entry["Commit"]["ID"] for entry in source.history()] == [first]
    assert source.deploy(source.push({"web": web}, {"app/site/a": "2"})).changed
    assert source.inside("web", "cat /site/a /app/site/a /data/new") == "22kept"
    assert len(source.node.containers()) == 1
    source.shoal("env", "set", "-a", source.app, "--service", "web", "B=2")
    assert source.inside("web", "echo $A$B") == "12"
    source.repository.git("remote", "add", "origin", source.repository.https_url)
    plan = source.shoal(
        "deploy", "-p", source.app, "--dry-run", cwd=source.repository.work / "app"
    )
    assert "last deployed from" not in plan


def test_unloadable_project_is_not_touched_by_other_commits(source):
    assert (
        "cannot read"
        in source.deploy(source.push({"web": {"image": "busybox", "env_file": "a"}})).message
    )
    known = source.inputs
    assert source.deploy(source.repository.push({"b": ""}), known_inputs=known) == Untouched()
    assert source.deploy(source.repository.push({"app/a": ""}), known_inputs=known).changed


def test_review_app_is_deployed_under_its_own_name(source):
    commit = source.push({"one": {"build": ".", "image": "acme/web"}, "two": {"build": "."}})
    assert review_app_name(source.app, "-a/B") in source.deploy(commit, review="-a/B").summary


def test_pull_follows_moved_tags_of_images_and_base_images(source, node, tmp_path):
    def publish(archive):
        enter = ("ip", "netns", "exec", node.hosts["m1"]["netns"])
        places = f"docker-archive:{ROOT}/build/images/{archive}.tar", f"docker://{image}"
        copy = ("skopeo", "--insecure-policy", "copy", "-q", "--dest-tls-verify=false")
        subprocess.run([*enter, *copy, *places], check=True)

    with registry_on(node, "m1", tmp_path) as registry:
        image = f"{registry}/base:1"
        publish("demo-web-1")
        built = {"build": {"dockerfile_inline": f"FROM {image}"}, "command": None}
        commit = source.push({"built": built, "pulled": {"image": image, "command": None}})
        assert source.deploy(commit).changed
        assert not source.deploy(commit, pull=True).changed
        publish("demo-web-2")
        assert source.deploy(commit, pull=True).changed
    before, after = (entry["Images"] for entry in source.history())
    assert all(before[name] != after[name] for name in ("built", "pulled"))


def test_risky_change_waits_before_any_build(source):
    def push(*volumes):
        db = {"build": ".", "volumes": volumes}
        return source.push({"db": db}, volumes={"a": {}, "b": {}})

    assert source.deploy(push("a:/a", "b:/b")).changed
    source.inside("db", "touch /a/rows /b/rows")  # an empty volume may be dropped
    commit = push()
    risks = [risk.message for risk in source.deploy(commit).risks]
    assert (len(risks), "Building" in source.log, len(source.history())) == (2, False, 1)
    again = source.deploy(commit, confirmed=risks[:1])
    assert (type(again), len(again.risks)) == (Unconfirmed, 2)
    assert source.deploy(commit, confirmed=risks).changed


def test_variables_of_the_job_reach_no_service_or_build(source):
    names = [
        "SHOAL_TOKEN",
        "HOME",
        "SSL_CERT_FILE",
        "GIT_CONFIG_VALUE_0",
        "https_proxy",
    ]
    build = {"dockerfile_inline": "FROM busybox\nARG SSL_CERT_FILE\nENV A=$$SSL_CERT_FILE"}
    build |= {"args": names}
    environment = dict.fromkeys(names) | {"B": "".join(f"${{{name}:-}}" for name in names)}
    files = {"app/.env": "DOCKER_CONFIG=.", "app/config.json": "not JSON"}
    commit = source.push({"web": {"build": build, "environment": environment}}, files)
    assert source.deploy(commit).changed
    assert source.inside("web", "echo $A$B$SHOAL_TOKEN$SSL_CERT_FILE") == ""
    secrets = {"s": {"environment": "SHOAL_TOKEN"}}
    commit = source.push({"web": {"image": "busybox", "secrets": ["s"]}}, secrets=secrets)
    assert "SHOAL_TOKEN is not set" in source.deploy(commit).message


@pytest.mark.parametrize(
    ("web", "text", "is_temporary"),
    [
        ({"build": {"dockerfile_inline": "FROM busybox\nRUN false"}}, "exit code: 1", False),
        ({"image": "busybox", "command": ["nosuch"]}, "not found", False),
        ({"image": "busybox", "privileged": True}, "Privileged", False),
        ({"image": "busybox", "env_file": "/proc/self/environ"}, "leads out", False),
        ({"image": "busybox", "volumes": ["../..:/git"]}, "leads out", False),
        ({"image": "busybox", "env_file": "local.env"}, "only the repository's files", False),
        ({"image": "busybox:${TAG:?}"}, "only the repository's files", False),
        ({"build": "http://REGISTRY/a.git"}, "error fetching", True),
        ({"image": "REGISTRY/a"}, "cannot be reached", True),
        ({"build": {"dockerfile_inline": "FROM REGISTRY/a"}}, "cannot be reached", True),
    ],
)
def test_failures_say_whether_the_commit_is_at_fault(node, web, text, is_temporary):
    web = json.loads(json.dumps(web).replace("REGISTRY", f"127.0.0.1:{free_port()}"))
    with git_server(node.machine_address) as server:
        source = Source(node, server, f"bad{os.urandom(3).hex()}")
        failed = source.deploy(source.push({"web": web}))
    assert (text in failed.message, failed.is_temporary) == (True, is_temporary)


@pytest.mark.parametrize("victim", ["leader", "agent"])
def test_job_ends_with_either_side(node, victim):
    jobs = node.run_directory("m1") / "git-jobs"
    with git_server(node.machine_address) as server:
        source = Source(node, server, f"lost{victim}")
        build = {"dockerfile_inline": "FROM busybox\nRUN echo live; sleep 3600"}
        with source.start(source.push({"web": {"build": build}})) as process:
            assert any(b"web | live" in line for line in process.stdout)
            (job,) = jobs.iterdir()
            assert job.name not in node.docker("m1", "ps", "-aq", "--no-trunc")
            pid = (job / "pid").read_text().strip()
            os.kill(
                node.pids("m1")["agent"] if victim == "agent" else process.pid, signal.SIGKILL
            )
    eventually(lambda: [*jobs.iterdir(), *Path("/proc").glob(pid)], lambda left: not left)
