"""The self-test on a healthy host, and on hosts with one defect each."""

import json
import os
import resource
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from agent.runtime.oci.cgroups import detect
from agent.self_test import steps
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.cli.doctor.self_test import self_test
from shoal.cli.sandbox import cgroups
from shoal.common.host.config import HostConfig
from shoal.common.host.programs.keepalived import find_keepalived
from shoal.model.api.routes.shoal_routes import HOST_SELF_TEST
from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

_RUNC = """#!/bin/sh
for word; do
  if [ -f "$word/config.json" ] && ! ({command} "$word/config.json"); then
    echo 'refused by this kernel' >&2; exit 1
  fi
done
exec {runc} "$@"
"""


def findings(host):
    return list(self_test(CheckedHost(config=HostConfig(run=str(host.run_directory("m1"))))))


def failures(host):
    return [finding for finding in findings(host) if finding.level is not Level.OK]


def inventory(host):
    lists = ("ps -aq", "images -aq", "network ls -q")
    layers = host.run_directory("m1").with_name("state") / "images" / "layers"
    return [{*host.docker("m1", *words.split()).split()} for words in lists], {
        *layers.iterdir()
    }


def start_in_user_namespace(command, cwd):
    """Start a process that has 65,536 users and groups, like an LXC container."""
    script = 'until grep -q 0 /proc/self/gid_map; do sleep 0.1; done; exec "$@"'
    process = subprocess.Popen(["unshare", "-U", "sh", "-c", script, "sh", *command], cwd=cwd)
    eventually(Path(f"/proc/{process.pid}/uid_map").read_text, lambda text: not text)
    for name in ("uid_map", "gid_map"):
        Path(f"/proc/{process.pid}/{name}").write_text("0 0 65536")
    return process


@pytest.fixture
def defective(tmp_path):
    """Starts an agent in its own namespaces, after a script that gives it a defect."""

    @contextmanager
    def start(script, *, user_namespace=False):
        host = Cluster(f"t{os.getpid() % 100000}")
        host.hosts["m1"] = {"docker_host": f"unix://{tmp_path}/run/docker.sock"}
        (tmp_path / "run").mkdir()
        agent = [sys.executable, "-m", "agent", "--instance", host.name, "--address=127.0.0.1"]
        agent += [f"--state={tmp_path}/state", f"--run={tmp_path}/run"]
        script = f'ip link set lo up\n{script}\nexec "$@"'
        command = ["unshare", "--mount", "--net", "sh", "-ec", script, "sh", *agent]
        start_process = start_in_user_namespace if user_namespace else subprocess.Popen
        process = start_process(command, cwd=ROOT)
        try:
            eventually(lambda: host.call("m1", "/version"), bool, pause=0.5)
            yield host
            assert host.docker("m1", "ps", "-aq") == ""
            assert "self-test" not in host.docker("m1", "network", "ls")
        finally:
            process.terminate()
            process.wait()
            cgroups.remove_when_empty(f"shoal/{host.name}")

    return start


def faulty_runtime(directory, command):
    """Return a script after which a container starts only if `command CONFIG` succeeds."""
    for name in ("runc", "crun"):
        (directory / name).write_text(_RUNC.format(command=command, runc=shutil.which(name)))
        (directory / name).chmod(0o755)
    return f"PATH={directory}:$PATH"


def test_concurrent_tests_pass_and_leave_nothing(host):
    before = inventory(host)
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(findings, (host, host))
    assert first == second
    expected = {f"this host can {step.action}" for step in steps.ALL}
    assert {finding.says for finding in first} | {
        f"this host can {steps.LABEL.action}"
    } == expected
    assert inventory(host) == before


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["client", "agent"])
def test_interrupted_test_leaves_nothing(host, victim):
    before = inventory(host)
    containers = host.run_directory("m1").with_name("state") / "containers"
    known = {*containers.iterdir()}
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(host.run_directory("m1") / "docker.sock"))
        client.sendall(f"POST {HOST_SELF_TEST.path()} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        eventually(lambda: {*containers.iterdir()} - known, bool, pause=0.01)
        if victim == "agent":
            os.kill(host.pids("m1")["agent"], signal.SIGKILL)
    eventually(lambda: inventory(host), lambda found: found == before)
    assert failures(host) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refused", "step", "level"),
    [
        ("ociVersion", steps.START, Level.PROBLEM),
        ('"noNewPrivileges":true', steps.OPTIONS, Level.WARNING),
        ('"memory":', steps.MEMORY, Level.WARNING),
    ],
    ids=["all", "ingress", "memory"],
)
def test_failed_start_names_its_cause(defective, tmp_path, refused, step, level):
    with defective(faulty_runtime(tmp_path, f"! grep -q '{refused}'")) as host:
        (found,) = failures(host)
    assert found.says.startswith(f"this host cannot {step.action}: ")
    assert "refused by this kernel" in found.says
    assert (found.level, found.helps) == (level, step.remedy)


@pytest.mark.slow
def test_failures_inside_the_container_are_warnings(defective, tmp_path):
    edits = 's|"/etc/resolv.conf"|"/etc/unused"|; s|port_start":"0"|port_start":"1024"|'
    with defective(faulty_runtime(tmp_path, f"sed -i '{edits}'")) as host:
        listen, resolve = failures(host)
    assert f"cannot {steps.LISTEN.action}: [Errno 13] Permission denied" in listen.says
    assert f"cannot {steps.RESOLVE.action}" in resolve.says
    assert listen.level is resolve.level is Level.WARNING


@pytest.mark.slow
def test_keepalived_that_runs_only_outside_its_container_is_a_warning(defective, tmp_path):
    (wrapper := tmp_path / "keepalived").write_text(
        f'#!/bin/sh\nexec {find_keepalived()} "$@"\n'
    )
    wrapper.chmod(0o755)
    with defective(f"PATH={tmp_path}:$PATH") as host:
        (found,) = failures(host)
    assert found.says.startswith(f"this host cannot {steps.KEEPALIVED.action}: ")
    assert "no such file" in found.says.lower()
    assert not (tmp_path / "run" / "self-test").exists()


@pytest.mark.slow
def test_blocked_port_is_a_warning(defective):
    chain = "chain c { type filter hook output priority 0; tcp dport 80 drop; };"
    with defective(f"nft 'table inet guard {{ {chain} }}'") as host:
        host.docker("m1", "network", "create", "--subnet=203.0.113.0/24", "in-the-way")
        (found,) = failures(host)
    assert found.level is Level.WARNING
    assert "cannot reach a published port" in found.says


@pytest.mark.slow
@pytest.mark.usefixtures("images")
def test_missing_memory_controller_drops_limits(defective, tmp_path):
    (tmp_path / "listed").write_text("cpuset cpu io pids\n")
    memory = detect().directory("memory", "/")
    hide = f"mount --bind {tmp_path}/listed {memory}/cgroup.controllers"
    with defective(hide if detect().v2 else f"umount {memory}") as host:
        (found,) = failures(host)
        host.load("busybox-latest")
        ran = host.run("m1", "run", "--rm", "-m", "64m", "busybox", "echo", "ran")
        info = json.loads(host.docker("m1", "info", "-f", "json"))
        assert host.call("m1", "/shoal/usage")["IgnoresMemoryLimits"]
    assert found.level is Level.WARNING
    assert "no memory controller" in found.says
    assert "cgroup_enable=memory" in found.helps
    assert ran.stdout == "ran\n"
    assert "does not support memory limit" in ran.stderr
    assert not info["MemoryLimit"]


@pytest.mark.slow
@pytest.mark.usefixtures("images")
def test_host_in_a_user_namespace_runs_and_commits_containers(defective):
    with defective("", user_namespace=True) as host:
        is_limited = resource.getrlimit(resource.RLIMIT_MEMLOCK)[1] != resource.RLIM_INFINITY
        assert [found.helps for found in failures(host)] == [steps.MEMLOCK.remedy] * is_limited
        host.load("busybox-latest")
        for base, name in (("busybox", "old"), ("old", "new")):
            script = f"rm -rf /d; mkdir /d; touch /d/{name}"
            host.docker("m1", "run", "--pull=never", "--name", name, base, "sh", "-c", script)
            host.docker("m1", "commit", name, name)
        assert "A /d/new" in host.docker("m1", "diff", "new")
        host.docker("m1", "rm", "old", "new")
        assert host.docker("m1", "run", "--rm", "new", "ls", "/d").split() == ["new"]


@pytest.mark.slow
@needs_ssh_hosts
def test_create_and_add_refuse_a_host_that_runs_no_container():
    with running_mesh(1, 1, bare=True) as hosts, ssh_hosts(hosts.plan) as laptop:
        for *command, name in (("cluster", "create", "m1"), ("node", "add", "w1")):
            containers = hosts.plan.host(name).state / "containers"
            containers.rmdir()
            containers.touch()
            said = laptop.refused(*command, name)
            assert f"{name}: this host cannot start a container: " in said
            assert "no host has joined" in said
            assert not hosts.call(name, "/info")["Swarm"]["NodeID"]
            said = laptop.shoal(*command, name, "--skip-check", "self-test")
            assert f"warning: {name}: this host cannot start a container: " in said
            containers.unlink()
            containers.mkdir()
        assert failures(hosts) == []
