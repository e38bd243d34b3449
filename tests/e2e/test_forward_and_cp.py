"""`shoal forward`, `shoal cp` and `--json`, for tasks on another node and without a shell."""

import json
import os
import re
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from tests.e2e.limited_user import User
from tests.integration.client.ssh_server import ssh_server
from tests.project_files import write_files
from tests.systems import as_on_macos

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

APP = "reach"
SHOAL = [sys.executable, as_on_macos.__file__]
FILES = {
    "Dockerfile": """
        FROM busybox
        RUN mkdir /data && ln -s /data /link && rm /bin/tar /bin/sh
    """,
    "compose.yaml": """
        services:
          web:
            build: .
            init: true
            user: "1000"
            read_only: true
            command: [httpd, -fvv, -p, "${LISTEN:-127.0.0.1}:80", -h, "${ROOT:-/data}"]
            privileged: ${PRIVILEGED:-false}
            volumes: ["data:/data"]
            tmpfs: [/scratch]
            deploy:
              update_config: {monitor: 1s}
              placement: {constraints: [node.hostname == w1]}
        volumes: {data: {}}
    """,
}


class Laptop:
    def __init__(self, folder, **variables):
        self.folder, self.variables = folder, variables

    def start(self, *words, **options):
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.folder), **self.variables}
        return subprocess.Popen(
            [*SHOAL, *map(str, words)],
            cwd=self.folder,
            env=variables,
            text=True,
            stdout=subprocess.PIPE,
            **options,
        )

    def run(self, *words, status=0, stdin=""):
        with self.start(*words, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            output, errors = process.communicate(stdin)
        assert process.returncode == status, output + errors
        return output, errors

    def json(self, *words, status=0, **variables):
        laptop = Laptop(self.folder, **self.variables, **variables)
        return json.loads(laptop.run(*words, "--json", status=status)[0])

    def refusal(self, *words):
        return self.run(*words, status=1)[1]

    @contextmanager
    def forwarding(self, port=80):
        with self.start("forward", f"{APP}/web", f"0:{port}") as process:
            try:
                yield int(re.search(r"127.0.0.1:(\d+)", process.stdout.readline())[1])
                assert process.poll() is None
            finally:
                process.terminate()


def connect(port):
    return socket.create_connection(("localhost", port), 90)


def get(connection, name):
    with connection, connection.makefile("rb") as response:
        connection.sendall(f"GET /{name} HTTP/1.0\r\n\r\n".encode())
        connection.shutdown(socket.SHUT_WR)
        return response.read().partition(b"\r\n\r\n")[2]


@pytest.fixture(scope="module")
def laptop(cluster, tmp_path_factory):
    folder = tmp_path_factory.mktemp("project") / APP
    write_files(folder, FILES)
    found = Laptop(folder, DOCKER_HOST=cluster.hosts["m1"]["docker_host"])
    try:
        result = found.json("deploy")
        assert (result["App"], result["Result"], result["Changed"]) == (APP, "succeeded", True)
        yield found
    finally:
        found.run("rm", APP, "--yes", "--volumes")


def check_round_trip(laptop, directory, connections=1):
    (directory / "logo").write_bytes(content := os.urandom(1_500_000))
    laptop.run("cp", directory / "logo", f"{APP}/web:/data/")
    with laptop.forwarding() as port, ExitStack() as stack:
        opened = [stack.enter_context(connect(port)) for _ in range(connections)]
        assert all(get(connection, "logo") == content for connection in opened)
    laptop.run("cp", f"{APP}/web:/data/logo", directory / "copy")
    assert (directory / "copy").read_bytes() == content


def test_copied_file_is_served_through_forwarded_port(laptop, tmp_path):
    check_round_trip(laptop, tmp_path)
    line = json.loads(laptop.run("logs", "--json")[0].splitlines()[0])
    assert line.pop("Text").endswith("url:/logo")
    assert (
        line.items()
        >= {"Service": "web", "Replica": "web.1", "Node": "w1", "Stream": "stderr"}.items()
    )


@pytest.mark.slow
def test_many_connections_share_one_ssh_login(laptop, tmp_path, monkeypatch):
    (tmp_path / "run").mkdir()
    path = laptop.variables["DOCKER_HOST"].removeprefix("unix://")
    with ssh_server(tmp_path / "run", tmp_path, monkeypatch) as url:
        check_round_trip(Laptop(tmp_path, DOCKER_HOST=url + path), tmp_path, 30)
    assert (tmp_path / "log").read_text().count("Accepted publickey") == 3


@pytest.mark.slow
def test_token_has_the_rights_of_exec_and_is_audited(cluster, laptop, tmp_path):
    token = laptop.run("token", "create", "--app", APP)[0]
    try:
        check_round_trip(user := Laptop(tmp_path, SHOAL_TOKEN=token), tmp_path, 30)
        address = "tcp://{}:{}".format(*User(cluster, token, tmp_path)._address)
        tls = {"DOCKER_TLS_VERIFY": "1", "DOCKER_CERT_PATH": str(tmp_path)}
        check_round_trip(Laptop(tmp_path, DOCKER_HOST=address, **tls), tmp_path)
        log = laptop.run("audit")[0]
        for action in ("forward.*port 80", "cp-in.*path /data", "cp-out.*path /data/logo"):
            assert re.search(f"{APP}-ci.*{action}", log), log
        laptop.json("deploy", PRIVILEGED="true")
        reason = user.refusal("exec", f"{APP}/web", "true").removeprefix("shoal: ")
        assert reason in user.refusal("forward", f"{APP}/web", "0:80")
        assert reason in user.refusal("cp", "logo", f"{APP}/web:/data")
        assert reason in user.refusal("cp", f"{APP}/web:/data", ".")
    finally:
        laptop.run("token", "rm", f"{APP}-ci")
        laptop.json("deploy", PRIVILEGED="false")


@pytest.mark.slow
def test_forward_follows_replaced_task_and_outlives_refusals(laptop):
    with laptop.forwarding() as port, laptop.forwarding(81) as closed:
        assert "already in use" in laptop.refusal("forward", "web", f"{port}:80")
        with pytest.raises(ConnectionResetError), connect(closed) as refused:
            refused.recv(1)
        laptop.json("deploy", ROOT="/etc", LISTEN="127.0.0.2")
        assert b"root:" in get(connect(port), "passwd")
        assert laptop.json("rollback")["Result"] == "succeeded"
        assert b"404" in get(connect(port), "passwd")


@pytest.mark.slow
def test_cp_follows_the_path_rules_of_docker(laptop, tmp_path):
    write_files(tmp_path, {"data/sub/a": "a"})
    source = tmp_path / "data"
    assert "not in a volume" not in laptop.run("cp", source, "web:/link/new")[1]
    laptop.run("cp", source, "web:/link/new")
    laptop.run("cp", f"{source}/sub/.", "web:data/new")
    laptop.run("cp", source / "sub/a", "web:/data/new/ü b:c")
    laptop.run("cp", source, "web:/")
    laptop.run("cp", "-L", "web:/link", tmp_path / "all")
    laptop.run("cp", "web:/link", tmp_path)
    laptop.run("cp", "web:/link/new/.", tmp_path / "new")
    found = {str(p.relative_to(tmp_path)) for p in tmp_path.glob("new/**/*") if p.is_file()}
    assert found == {"new/sub/a", "new/data/sub/a", "new/a", "new/ü b:c"}
    assert (tmp_path / "all/sub/a").is_file()
    assert str((tmp_path / "link").readlink()) == "/data"
    laptop.run("cp", "-", "web:/data", stdin=laptop.run("cp", "web:/data/new/a", "-")[0])
    assert laptop.run("exec", "web", "stat", "-c%u", "/data/a")[0] == "1000\n"
    (tmp_path / "planted").symlink_to("elsewhere")
    for *paths, reason in (
        ("web:/data/a", tmp_path / "planted", "is a symlink"),
        (source, "web:/data/a", "to the file"),
        (source / "sub/a", "web:/data/none/", "no directory"),
        (source, "web:/data/none/x", "no directory /data/none"),
        (source, "web:/scratch", "tmpfs"),
        (source, "web:/etc", "read-only"),
        ("web:/scratch", tmp_path, "tmpfs"),
        ("web:/data/none", tmp_path, "Could not find"),
    ):
        assert reason in laptop.refusal("cp", *paths)


@pytest.mark.slow
def test_cp_names_each_replica(laptop, tmp_path):
    web = {"image": "busybox", "init": True, "command": "sleep 999", "deploy": {"replicas": 2}}
    laptop.run("deploy", "-a", "pair", "-f-", stdin=json.dumps({"services": {"web": web}}))
    try:
        assert laptop.run("cp", "Dockerfile", "pair:/")[1].count("not in a volume") == 2
        assert "several replicas" in laptop.run("cp", "pair:/Dockerfile", tmp_path)[1]
        assert "several" not in laptop.run("cp", "pair/web.2:/Dockerfile", tmp_path)[1]
        laptop.run("exec", "pair/web.2", "mkdir", "/only")
        assert "incomplete in web.1\n" in laptop.refusal("cp", "Dockerfile", "pair:/only/")
    finally:
        laptop.run("rm", "pair", "--yes")


@pytest.mark.slow
def test_json_reports_plans_and_failures(laptop, tmp_path):
    planned = laptop.json("deploy", "--dry-run", ROOT="/none")
    assert planned["Result"] == "planned"
    assert "update" in [change["Action"] for change in planned["Plan"]["Changes"]]
    failed = laptop.json("deploy", status=1, ROOT="/none")
    assert failed["Result"] == "failed"
    assert "/none" in failed["Failures"][0]["LogLines"][0]
    assert laptop.json("rollback", APP, "999", status=1)["Result"] == "refused"
    write_files(tmp_path, {"Dockerfile": "FROM busybox\nRUN echo broken; false\n"})
    unbuilt = Laptop(tmp_path, **laptop.variables).json("deploy", "-a", "unbuilt", status=1)
    assert (unbuilt["Result"], unbuilt["Code"]) == ("refused", "BuildFailed")
    assert unbuilt["Failures"][0]["LogLines"] == ["broken"]
