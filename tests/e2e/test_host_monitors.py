"""The Docker Engine paths and events that host monitors (cAdvisor, netdata) rely on."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e]

PROBE = ("--health-cmd", "true", "--health-interval", "1s")


def test_cgroup_layer_paths_and_exec_events_match_docker(host: Cluster) -> None:
    write = "echo x > /written; sleep 600"
    one = host.docker("m1", "run", "-d", *PROBE, "busybox", "sh", "-c", write)
    pid = host.docker("m1", "inspect", "-f", "{{.State.Pid}}", one)
    groups = Path(f"/proc/{pid}/cgroup").read_text().splitlines()
    assert any(re.search(rf"docker[-_/.]{one}$", group) for group in groups)
    assert host.docker("m1", "inspect", "-f", "{{.HostConfig.CgroupParent}}", one) == ""

    root = Path(host.docker("m1", "info", "-f", "{{.DockerRootDir}}"))
    mount = root / "image/overlay2/layerdb/mounts" / one / "mount-id"
    layer = root / "overlay2" / mount.read_text() / "diff"
    eventually((layer / "written").exists, bool)

    def probes() -> str:
        asked = ("--since", "0", "--until", "0s", "--filter", f"container={one}")
        return host.docker("m1", "events", *asked, "--format", "{{.Action}}")

    eventually(probes, lambda told: "exec_start: /bin/sh -c true\nexec_die" in told)
    host.docker("m1", "rm", "-f", one)
    assert not mount.exists()


def test_mounted_docker_socket_survives_agent_restart(
    host: Cluster,
) -> None:
    socket = host.hosts["m1"]["docker_host"].removeprefix("unix://")
    mount = ("-v", f"{socket}:/var/run/docker.sock")
    one = host.docker("m1", "run", "-d", *mount, "busybox", "sleep", "600")
    pid = host.docker("m1", "inspect", "-f", "{{.State.Pid}}", one)
    within = f"/proc/{pid}/root/run/docker.sock"
    if not Path(within).exists():  # /var/run is not a symlink in this image
        within = f"/proc/{pid}/root/var/run/docker.sock"
    agent = host.pids("m1")["agent"]
    assert agent is not None
    os.kill(agent, signal.SIGKILL)
    asked = ["curl", "-s", "-m", "20", "--unix-socket", within, "http://docker/_ping"]
    assert subprocess.run(asked, capture_output=True, text=True, check=True).stdout == "OK"
    assert host.pids("m1")["agent"] != agent
    host.docker("m1", "rm", "-f", one)
