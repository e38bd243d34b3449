"""Options and lifecycle guarantees of `docker run`, through the Docker CLI."""

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import pytest

from shoal.common.clock import SystemClock
from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


def run(host: Cluster, *words: str) -> str:
    """Run a container with --rm and return its output, including errors."""
    return host.docker("m1", "run", "--rm", *words, check=False).strip()


def test_containers_join_pid_and_shareable_ipc_namespaces(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "giver", "--ipc=shareable", "busybox", "top")
    host.docker("m1", "run", "-d", "--name", "private", "busybox", "top")
    run(host, "--ipc=container:giver", "busybox", "touch", "/dev/shm/told")
    assert host.docker("m1", "exec", "giver", "ls", "/dev/shm") == "told"
    assert "non-shareable IPC" in run(host, "--ipc=container:private", "busybox", "id")
    host.docker("m1", "create", "--name", "joins", "--pid=container:giver", "busybox", "ps")
    host.docker("m1", "rename", "giver", "given")
    assert "top" in host.docker("m1", "start", "-a", "joins")
    host.docker("m1", "rm", "-f", "given", "private", "joins")
    assert "No such container: given" in run(host, "--pid=container:given", "busybox", "id")


def test_restart_does_not_remove_an_auto_remove_container(
    host: Cluster,
) -> None:
    host.docker("m1", "run", "--rm", "-d", "--name", "again", "busybox", "top")
    host.docker("m1", "restart", "-t", "0", "again")
    assert host.docker("m1", "inspect", "-f", "{{.State.Status}}", "again") == "running"
    host.docker("m1", "stop", "-t", "0", "again")
    eventually(lambda: host.docker("m1", "ps", "-aqf", "name=again"), lambda ids: ids == "")


def test_a_signal_right_after_the_start_reaches_the_command(host: Cluster) -> None:
    for _ in range(3):
        host.docker("m1", "run", "-d", "--name", "brief", "busybox", "sleep", "60")
        host.docker("m1", "stop", "-t", "0", "brief")
        state = host.docker("m1", "inspect", "-f", "{{.State.ExitCode}}", "brief")
        assert state == "137"  # as PID 1 it ignores SIGTERM
        host.docker("m1", "rm", "brief")


def test_rm_force_removes_an_exiting_container(host: Cluster) -> None:
    for _ in range(5):
        host.docker(
            "m1", "run", "-d", "--name", "ending", "-v", "kept:/kept", "busybox", "true"
        )
        host.docker("m1", "rm", "-f", "ending")
        host.docker("m1", "volume", "rm", "kept")


def test_exec_inherits_the_containers_ulimits(host: Cluster) -> None:
    host.docker(
        "m1", "run", "-d", "--name", "bounded", "--ulimit", "nofile=100:200", "busybox", "top"
    )
    for _ in range(3):  # runc alone gets it right only sometimes
        limits = "ulimit -Sn; ulimit -Hn"
        found = host.docker("m1", "exec", "bounded", "sh", "-c", limits)
        assert found.split() == ["100", "200"]
    host.docker("m1", "rm", "-f", "bounded")


def test_timestamps_of_a_short_run_are_in_order(host: Cluster) -> None:
    host.docker("m1", "run", "--name", "short", "busybox", "echo", "x")
    form = "{{.Created}} {{.State.StartedAt}} {{.State.FinishedAt}}"
    created, started, finished = host.docker("m1", "inspect", "-f", form, "short").split()
    said = host.docker("m1", "logs", "-t", "short").split()[0]
    for times in ((created, started, finished), (started, said)):
        found = [datetime.fromisoformat(text) for text in times]
        assert found == sorted(found)
    host.docker("m1", "rm", "short")


def test_rm_force_removes_a_starting_container(host: Cluster) -> None:
    for _ in range(3):
        host.docker("m1", "create", "--name", "begins", "busybox", "top")
        with ThreadPoolExecutor() as pool:
            starting = pool.submit(host.docker, "m1", "start", "begins", check=False)
            assert host.docker("m1", "rm", "-f", "begins") == "begins"
        starting.result()
    assert host.docker("m1", "ps", "-aqf", "name=begins") == ""


def test_unsupported_blkio_weight_is_discarded_with_a_warning(host: Cluster) -> None:
    said = run(host, "--blkio-weight=300", "busybox", "echo", "runs")
    assert said.startswith("runs")
    known = any(Path("/sys/fs/cgroup").glob("*/blkio*.weight"))
    assert known or Path("/sys/fs/cgroup/cgroup.controllers").exists() or "discarded" in said


def test_oom_kill_is_reported_while_the_container_keeps_running(host: Cluster) -> None:
    eats = "sh -c 'x=a; while true; do x=$x$x; done'; sleep 99"
    host.docker("m1", "run", "-d", "--name", "hungry", "-m", "32m", "busybox", "sh", "-c", eats)
    look = ("inspect", "-f", "{{.State.Status}} {{.State.OOMKilled}}", "hungry")
    eventually(lambda: host.docker("m1", *look), lambda said: said == "running true")
    span = ("--since", "1m", "--until", str(SystemClock().now().timestamp()))
    told = host.docker("m1", "events", *span, "-f", "event=oom", "-f", "container=hungry")
    assert "container oom" in told
    host.docker("m1", "rm", "-f", "hungry")


def test_cdi_device_adds_its_device_nodes_and_environment(host: Cluster) -> None:
    described = Path("/var/run/cdi/shoal-test.yaml")
    described.parent.mkdir(exist_ok=True)
    nodes = "{deviceNodes: [{path: /dev/of-test, hostPath: /dev/net/tun}], env: [GIVEN=yes]}"
    device = f"{{name: one, containerEdits: {nodes}}}"
    described.write_text(f"cdiVersion: 0.6.0\nkind: test.shoal/thing\ndevices: [{device}]\n")
    try:
        look = ("busybox", "sh", "-c", "echo $GIVEN; ls /dev/of-test")
        said = run(host, "--device=test.shoal/thing=one", *look)
        assert said.split() == ["yes", "/dev/of-test"]
        said = run(host, "--device=test.shoal/thing=two", *look)
        assert "unresolvable CDI devices test.shoal/thing=two" in said
    finally:
        described.unlink()


def test_ps_stops_showing_an_image_name_after_it_is_untagged(host: Cluster) -> None:
    host.docker("m1", "tag", "busybox", "mine")
    host.docker("m1", "run", "-d", "-p", "18080:80", "--name", "named", "mine", "top")
    by_port = ("ps", "-f", "publish=18000-18090", "--format", "{{.Image}}")
    assert host.docker("m1", *by_port) == "mine"
    host.docker("m1", "rmi", "mine")
    assert host.docker("m1", *by_port) not in ("", "mine")
    host.docker("m1", "rm", "-f", "named")


def test_volume_is_populated_from_the_image_at_create(host: Cluster) -> None:
    host.docker("m1", "create", "--name", "data", "-v", "/etc", "busybox", "true")
    assert "passwd" in run(host, "--volumes-from", "data", "busybox", "ls", "/etc")
    host.docker("m1", "rm", "-v", "data")
    assert host.docker("m1", "volume", "ls", "-q") == ""


def test_read_only_device_and_tmpfs_mounts_apply_or_are_rejected(host: Cluster) -> None:
    assert "Read-only file system" in run(host, "--read-only", "busybox", "touch", "/etc/hosts")
    assert "tun" in run(host, "--device=/dev/net:/dev/of-host", "busybox", "ls", "/dev/of-host")
    assert "not a device node" in run(host, "--device=/etc", "busybox", "id")
    said = run(host, "--tmpfs=/a", "-v", "/tmp:/a", "busybox", "id")
    assert "Duplicate mount point: /a" in said
    assert run(host, "--tmpfs=/a", "-v", "/a", "busybox", "stat", "-fc%T", "/a") == "tmpfs"


def test_volume_subpath_and_image_can_be_mounted(host: Cluster) -> None:
    run(host, "-v", "shelf:/s", "busybox", "sh", "-c", "mkdir /s/a && echo told > /s/a/b")
    part = "type=volume,src=shelf,dst=/p,volume-subpath=a"
    assert run(host, "--mount", part, "busybox", "cat", "/p/b") == "told"
    host.docker("m1", "volume", "rm", "shelf")
    said = run(host, "--mount", "type=image,src=nosuch,dst=/i", "busybox", "id")
    assert "No such image: nosuch" in said
    image = "type=image,src=busybox,dst=/i"
    assert (
        run(host, "--mount", image, "busybox", "/i/bin/echo", "of the image") == "of the image"
    )
    assert "Read-only" in run(host, "--mount", image, "busybox", "touch", "/i/x")
