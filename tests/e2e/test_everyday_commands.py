"""`shoal status`, `run`, `scale`, `open`, `app stop|start|restart` and `rm` on one app."""

import json
import os
import pty
import re
import signal
import subprocess
import time

import pytest

from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

APP = "daily"
COMPOSE = """
x-service: &service
  image: busybox:latest
  init: true
services:
  db:
    <<: *service
    command: [httpd, -f, -p, "80", -h, /data]
    volumes: ["data:/data", "given:/given"]
    secrets: [key]
    environment: {COLOR: blue}
    deploy:
      update_config: {monitor: 1s}
      placement: {constraints: [node.hostname == w1]}
  web:
    <<: *service
    command: [httpd, -f, -p, "80"]
    depends_on: [db]
    ports: ["8467:80"]
    deploy:
      update_config: {monitor: 1s}
volumes:
  data:
  given: {external: true, name: daily_given}
secrets:
  key: {file: ./key.txt}
"""


class Shell:
    """Runs `shoal` in the project's folder."""

    def __init__(self, cluster, folder):
        self.cluster = cluster
        environment = {**os.environ, "DOCKER_HOST": cluster.hosts["m2"]["docker_host"]}
        self._options = {"cwd": folder, "env": environment}

    def start(self, *words, **options):
        return subprocess.Popen([*self.cluster.shoal, *words], **self._options, **options)

    def run(self, *words, status=0, stdin=b""):
        done = subprocess.run(
            [*self.cluster.shoal, *words], input=stdin, capture_output=True, **self._options
        )
        assert done.returncode == status, done.stderr.decode()
        return done

    def __call__(self, *words, status=0):
        done = self.run(*words, status=status)
        return (done.stdout + done.stderr).decode()

    def until(self, *words, status=0, text=""):
        """Repeat a command whose result depends on what the nodes have reported by now."""

        def attempt():
            with self.start(*words, stdout=subprocess.PIPE) as client:
                return client.communicate()[0].decode(), client.returncode

        return eventually(attempt, lambda seen: seen[1] == status and text in seen[0], 120)[0]

    def services(self):
        names = self.cluster.docker("m1", "service", "ls", "--format", "{{.Name}}").split()
        return sorted(name for name in names if name.startswith(APP))


@pytest.fixture(scope="module")
def shoal(cluster, tmp_path_factory):
    folder = tmp_path_factory.mktemp("project") / APP
    folder.mkdir()
    (folder / "compose.yaml").write_text(COMPOSE)
    (folder / "key.txt").write_text("open sesame")
    cluster.docker("w1", "volume", "create", "daily_given")
    shell = Shell(cluster, folder)
    try:
        shell.until("deploy", "--dry-run")  # w1 has reported the external volume
        shell("deploy")
        yield shell
    finally:
        shell.start("rm", "--volumes", "--yes").wait()
        eventually(
            lambda: cluster.run("w1", "volume", "rm", "-f", "daily_given").returncode,
            lambda status: status == 0,
        )


def test_run_has_data_secrets_and_network_and_returns_the_exit_status(shoal):
    script = "cat > /data/index.html; wget -qO- db; cat /run/secrets/key"
    script += "; echo $COLOR $SIZE >&2; exit 7"
    done = shoal.run(
        "run", "-e", "SIZE={{.Task.Slot}}{{", "db", "sh", "-c", script, stdin=b"rows,", status=7
    )
    assert done.stdout == b"rows,open sesame"
    assert done.stderr == b"blue {{.Task.Slot}}{{\n"
    assert "nothing" in shoal("run", "daily_web", "nothing", status=127)
    assert "a second time on volume daily_data" in shoal("run", "db", status=1)
    eventually(shoal.services, lambda names: names == ["daily_db", "daily_web"])


@pytest.mark.slow
def test_detached_commands_go_on_after_their_client(shoal):
    late = "until test -e /data/go; do sleep 0.2; done; echo $0 > /data/$0"
    shoal("exec", "-d", "--index", "1", "db", "sh", "-c", late, "exec")
    name = shoal.run("run", "-d", "--no-deps", "db", "sh", "-c", late, "run").stdout
    shoal("exec", "db", "touch", "/data/go")
    shoal.until("exec", "db", "cat", "/data/exec", "/data/run", text="exec\nrun\n")
    shoal.cluster.docker("m1", "service", "rm", name.decode().strip())
    assert "not found" in shoal("exec", "-d", "db", "missing", status=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("history dialy", "daily"),
        ("rollback dialy", "daily"),
        ("ps dialy/web", "daily"),
        ("exec wbe true", "web"),
        ("node activate w11", "w1"),
        ("volume rm dtaa", "data"),
        ("volume move daily/dtaa --to m1", "daily_data"),
    ],
)
def test_mistyped_name_suggests_the_near_one(shoal, line, meant):
    assert f"did you mean {meant}?" in shoal(*line.split(), status=1)


@pytest.mark.slow
def test_run_loses_no_output_when_the_reader_is_slow(shoal):
    size = 24 << 20
    command = f"head -c {size} /dev/zero"
    with shoal.start(
        "run", "web", "sh", "-c", command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
    ) as client:
        first = client.stdout.read(1)
        time.sleep(2)  # the buffers on the way fill up
        assert len(first + client.stdout.read()) == size
    assert client.returncode == 0


def test_run_has_a_terminal_and_ends_with_its_client(shoal):
    ours, theirs = pty.openpty()
    try:
        with shoal.start("run", "web", "sh", stdin=theirs, stdout=theirs) as client:
            try:
                screen = b""
                while b"# " not in screen:
                    screen += os.read(ours, 4096)
                os.write(ours, b"tty\n")
                while b"/dev/pts/" not in screen:
                    screen += os.read(ours, 4096)
                assert any("-run-" in name for name in shoal.services())
            finally:
                client.kill()
    finally:
        os.close(ours)
        os.close(theirs)
    eventually(shoal.services, lambda names: names == ["daily_db", "daily_web"])


@pytest.mark.slow
def test_run_without_a_terminal_outlives_its_client_but_not_an_interrupt(shoal):
    script = "echo begun; until [ -e /data/go ]; do sleep 0.2; done; echo finished"

    def end_client(number):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
        with shoal.start("run", "db", "sh", "-c", script, **pipes) as client:
            assert client.stdout.readline()
            client.send_signal(number)

    end_client(signal.SIGTERM)
    eventually(shoal.services, lambda names: names == ["daily_db", "daily_web"])
    end_client(signal.SIGKILL)
    [name] = [name for name in shoal.services() if "-run-" in name]
    shoal("exec", "db", "touch", "/data/go")
    shoal.until("logs", name, text="finished")
    eventually(
        lambda: shoal("history", f"{APP}/db"),
        lambda text: re.search(rf"succeeded .*{name.removeprefix(f'{APP}_')}", text),
    )
    shoal("app", "stop", name)


@pytest.mark.slow
def test_run_outlives_a_lost_ssh_session_but_not_the_reader_of_its_output(shoal):
    script = "until [ -e /data/done ]; do echo working; sleep 0.2; done; exit 3"

    def close_pipes(**stderr):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, **stderr}
        with shoal.start("run", "db", "sh", "-c", script, **pipes) as client:
            assert client.stdout.readline()
            for pipe in filter(None, (client.stderr, client.stdout)):
                pipe.close()
            assert client.wait() == 128 + signal.SIGPIPE

    close_pipes(stderr=subprocess.DEVNULL)
    eventually(shoal.services, lambda names: names == ["daily_db", "daily_web"])
    close_pipes(stderr=subprocess.PIPE)
    [name] = [name for name in shoal.services() if "-run-" in name]
    shoal("exec", "db", "touch", "/data/done")
    row = rf"failed +3 +shoal run +{name.removeprefix(f'{APP}_')}"
    history = eventually(
        lambda: shoal("history", f"{APP}/db"), lambda text: re.search(row, text)
    )
    shoal("app", "stop", name)
    shoal.until("logs", f"{APP}/db", "--task", history.split()[-1], text="working")


def test_scaled_app_stops_and_starts_with_its_replicas_and_data(shoal):
    shoal("exec", "db", "sh", "-c", "echo kept > /data/file")
    shoal("scale", "web=2")
    assert "Stopped daily" in shoal("app", "stop")
    assert not shoal.cluster.containers_of("daily_web")
    status = json.loads(shoal.until("status", "--app", APP, "--json"))
    assert [service["State"] for service in status["Apps"][0]["Services"]] == ["stopped"] * 2
    assert not [problem for problem in status["Problems"] if problem["Services"]]
    assert "stopped until `shoal app start daily`" in shoal(
        "env", "set", "A=1", "--service", "db"
    )
    assert shoal.run("run", "db", "sh", "-c", "cat /data/file; echo $A").stdout == b"kept\n1\n"
    assert not shoal.cluster.containers_of("daily_db")

    assert "Started daily" in shoal("app", "start")
    assert "Restarted daily/web" in shoal("app", "restart", "daily_web")
    shoal.cluster.await_running("m1", "daily_web", 2)
    assert [entry["Version"] for entry in json.loads(shoal("history", "--json"))] == [1, 2]
    assert shoal("open", "--no-open").strip().endswith(":8467")


def test_status_fails_while_a_service_is_down(shoal):
    flags = (
        "--update-order=stop-first --update-failure-action=continue --replicas=1 --args=false"
    )
    shoal.cluster.docker("m1", "service", "update", "-d", *flags.split(), "daily_web")
    shoal.until("status", "-a", APP, status=1, text="daily_web is down")


def test_rm_keeps_volumes_until_asked_and_spares_external_ones(shoal):
    def volumes():
        return [v for v in shoal.cluster.docker("w1", "volume", "ls", "-q").split() if APP in v]

    assert "names a service of app daily" in shoal("rm", "daily_db", "--yes", status=1)
    assert "confirm with --yes" in shoal("rm", "--volumes", status=1)
    assert "kept volume daily_data with its data" in shoal("rm", "--yes")
    assert volumes() == ["daily_data", "daily_given"]
    shoal.until("rm", "--volumes", "--yes", text="removed volume daily_data on w1")
    assert volumes() == ["daily_given"]
