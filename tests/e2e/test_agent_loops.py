"""Each loop of a real agent fails, and works again. `tests/agent_loops.py` has the table."""

import json
import os
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.cli.sandbox.boot import PROGRAM_VARIABLE
from tests.agent_loops import LOOPS, NEED_A_PLUGIN
from tests.e2e.cluster import ROOT, Cluster, container_of
from tests.e2e.mesh_cluster import MeshCluster
from tests.polling import eventually
from tests.servers.tls_authority import TlsAuthority
from tests.tools import tool
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

ROWS = [name for name in LOOPS if name not in NEED_A_PLUGIN]
OUTER = ("membership", "task")
"""Their failure ends other loops, and so comes first."""
INNER = [name for name in ROWS if name not in OUTER]
TALK = "while :; do seq 500; sleep 0.5; done"


class Host:
    """The manager m1 of two hosts, with a use for each of its agent's loops."""

    def __init__(self, directory: Path) -> None:
        self.cluster: Cluster = MeshCluster(f"l{os.getpid() % 100000}")
        self.directory = directory
        self.program = directory / "shoal"
        authority = TlsAuthority(directory)
        certificate, key = authority.sign("both")
        self._tls = ("--cacert", authority.file, "--cert", certificate, "--key", key)
        self.program.write_text(
            f'#!/bin/sh\n[ "$(hostname)" = m1 ] ||\n'
            f'  exec {Path(sys.executable).with_name("shoal")} "$@"\n'
            f"PYTHONPATH={ROOT} exec {sys.executable} -m tests.e2e.failing_loops {directory}"
            f' "$@" --metrics-address 127.0.0.1:9323 --hosts tcp://127.0.0.1:2376'
            f" --tlscacert {authority.file} --tlscert {certificate} --tlskey {key}"
            " --reclaim-images-at 99\n"
        )
        self.program.chmod(0o755)

    def docker(self, *words: str) -> str:
        return self.cluster.docker("m1", *words)

    def start_work(self) -> None:
        self.cluster.load("busybox-latest")
        self.docker("swarm", "update", "--dispatcher-heartbeat=30s")
        self.docker("network", "create", "-d", "overlay", "net")
        create = ("service", "create", "-d", "--no-resolve-image", "--init", "--network=net")
        copies = "volume-label=shoal.volumes.copies=2,volume-label=shoal.volumes.size=64m"
        self.docker(
            *(*create, "--name=db", f"--mount=source=data,target=/data,{copies}"),
            *("--log-driver=syslog", "--log-opt=syslog-address=udp://127.0.0.1:5514"),
            *("busybox", "sh", "-c", TALK),
        )
        eventually(self.volume_state, lambda state: state == "ok", 180)
        self.docker("node", "update", "--availability=drain", "w1")  # m1 becomes the primary
        eventually(lambda: self.cluster.containers_on("m1", "db"), seconds=180)
        self.docker("node", "update", "--availability=active", "w1")
        self.docker(
            *(*create, "--constraint=node.hostname==m1"),
            *("--name=shop_web", "--limit-memory=64m", "--mount=target=/data"),
            *("--container-label=com.docker.stack.namespace=shop",),
            *("--log-driver=json-file", "--log-opt=max-size=8k"),
            *("--health-cmd=true", "--health-interval=2s", "busybox", "sh", "-c", TALK),
        )
        floating = ("--floating-ip", f"{self.cluster.machine_address[:-2]}.250")
        self.docker("node", "update", "--label-add=edge=true", "m1")
        ingress = ("ingress", "on", "--traefik", str(tool("traefik")), "--node-label=edge=true")
        at = ("-H", self.cluster.hosts["m1"]["docker_host"])
        subprocess.run([*self.cluster.shoal, *ingress, *floating, *at], check=True, cwd=ROOT)
        for service in ("db", "shop_web"):
            self.cluster.await_running("m1", service, 1, 180)

    def volume_state(self) -> str:
        volumes = self.cluster.call("m1", "/shoal/v1/replicated-volumes")
        return volumes[0]["State"] if volumes else ""

    def fail(self, *names: str) -> None:
        (new := self.directory / "request").write_text(json.dumps(names))
        new.replace(self.directory / "fail")
        eventually(lambda: not (self.directory / "fail").exists())

    def missing_calls(self) -> dict[str, set[str]]:
        """Give the loops work; return the functions of each row that have not been called."""
        curl = ("ip", "netns", "exec", self.cluster.hosts["m1"]["netns"], "curl", "-sm5")
        for url in ("http://127.0.0.1:9323/metrics", "https://127.0.0.1:2376/_ping"):
            subprocess.run([*curl, "--noproxy", "*", *self._tls, url], capture_output=True)
        web = container_of(self.cluster, "m1", "shop_web")
        self.cluster.run("m1", "exec", web, "nslookup", "-timeout=1", "db.", "127.0.0.11")
        calls = json.loads((self.directory / "calls.json").read_text() or "{}")
        missing = {name: set(LOOPS[name].split()) - set(calls.get(name, ())) for name in ROWS}
        return {name: functions for name, functions in missing.items() if functions}

    def change_cluster(self) -> None:
        """Have the certificates renewed, and a task run; wait for both."""
        self.docker("swarm", "ca", "--rotate", "--quiet")
        name = f"job{time.monotonic_ns()}"
        self.docker(
            *("service", "create", "-q", "--no-resolve-image", "--mode=replicated-job"),
            *(f"--name={name}", "--constraint=node.hostname==m1", "busybox", "true"),
        )

    def write_to_volume(self) -> None:
        write = ("dd", "if=/dev/zero", "of=/data/file", "count=1", "conv=fsync")
        self.docker("exec", container_of(self.cluster, "m1", "db"), *write)
        eventually(self.volume_state, lambda state: state == "ok", 180)

    def processes(self) -> object:
        return self.cluster.pids("m1"), self.cluster.containers_on("m1", "shop_web")


@pytest.fixture(scope="module")
def failing(images: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    host = Host(tmp_path_factory.mktemp("loops"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(PROGRAM_VARIABLE, str(host.program))
        try:
            host.cluster.up(1, 1, "--mesh")
            with watchdog(host.cluster.run_directory("m1").parents[1], 800):
                host.start_work()
                yield host
        finally:
            host.cluster.sandbox("down")


def test_each_loop_works_again_after_a_failure(failing: Host) -> None:
    before = failing.processes()
    for name in OUTER:
        failing.fail(name)
        eventually(failing.missing_calls, lambda missing, name=name: name not in missing, 60)
    failing.change_cluster()
    failing.fail(*INNER)
    failing.change_cluster()
    eventually(failing.missing_calls, lambda missing: not missing, 90, pause=1)
    failing.write_to_volume()
    assert failing.processes() == before


def test_lack_of_descriptors_ends_neither_the_agent_nor_a_loop(failing: Host) -> None:
    before, agent = failing.processes(), failing.cluster.pids("m1")["agent"]
    assert agent is not None
    limits = resource.prlimit(agent, resource.RLIMIT_NOFILE)
    failing.fail(*INNER)
    resource.prlimit(agent, resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        time.sleep(4)  # the length of the fault
    finally:
        resource.prlimit(agent, resource.RLIMIT_NOFILE, limits)
    eventually(lambda: failing.cluster.node_state("m1", "m1") == "Ready", seconds=60)
    failing.change_cluster()
    eventually(failing.missing_calls, lambda missing: not missing, 90, pause=1)
    failing.write_to_volume()
    assert failing.processes() == before
