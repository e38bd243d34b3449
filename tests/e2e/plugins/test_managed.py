"""Tests for `docker plugin`, with a locally built plugin that runs the host's Python."""

import json
import os
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest
from docker import DockerClient
from docker.errors import APIError, NotFound

from shoal.common.linux.mountinfo import mount_points_below
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import registry_on
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

CONFIG = {
    "entrypoint": ["/usr/bin/python3", "-S", "/program.py"],
    "interface": {
        "socket": "test.sock",
        "types": ["docker.volumedriver/1.0", "docker.logdriver/1.0"],
    },
    "env": [{"name": "GREETING", "value": "hello", "settable": ["value"]}],
    "linux": {"capabilities": ["CAP_SYS_ADMIN"]},
    "mounts": [{"source": "/usr", "destination": "/usr", "type": "bind", "options": ["ro"]}],
    "propagatedMount": "/data",
}
GREET = ("run", "--rm", "--network=none", "-v", "greeted:/v", "busybox", "cat", "/v/greeting")


def directory(parent: Path, version: str, **config: object) -> str:
    root = parent / version / "rootfs"
    root.mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    shutil.copy(Path(__file__).with_name("program.py"), root)
    (root / "version").write_text(version)
    root.with_name("config.json").write_text(json.dumps({**CONFIG, **config}))
    return str(root.parent)


@pytest.fixture
def own(images: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Yield two standalone hosts with trust policies, which tests may power off."""
    program, shoal = tmp_path / "shoal", Path(sys.executable).with_name("shoal")
    program.write_text(
        f'#!/bin/sh\nexec {shoal} "$@" --signature-policy {tmp_path}/$(uname -n)\n'
    )
    program.chmod(0o755)
    monkeypatch.setenv("SHOAL_SANDBOX_PROGRAM", str(program))
    (tmp_path / "m1").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
    (tmp_path / "w1").write_text('{"default": [{"type": "reject"}]}')
    found = Cluster(f"pl{os.getpid() % 100000}")
    try:
        found.up(1, 1, "--bare")
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


def pid_of_plugin(cluster: Cluster, host: str) -> int:
    [state] = cluster.run_directory(host).glob("managed-plugins/*/bundle/state.json")
    return int(json.loads(state.read_text())["init"]["pid"])


def test_plugin_is_installed_from_registry_upgraded_and_removed(
    host: Cluster, tmp_path: Path
) -> None:
    docker, refusal = partial(host.docker, "m1"), partial(host.docker, "m1", check=False)
    images = docker("images", "-aq")
    with registry_on(host, "m1", tmp_path) as registry, ExitStack() as undo:
        undo.callback(refusal, "plugin", "rm", "-f", "greeter")
        undo.callback(refusal, "volume", "rm", "-f", "greeted")
        first, second = f"{registry}/greeter:1", f"{registry}/greeter:2"
        for name in (first, second):
            docker("plugin", "create", name, directory(tmp_path, name[-1]))
            assert "digest: sha256:" in docker("plugin", "push", name)
            docker("plugin", "rm", name)
        assert "is a plugin" in refusal("pull", first)
        asked = refusal("plugin", "install", first, stdin="n\n")
        assert "mount: [/usr]" in asked
        assert "capabilities: [CAP_SYS_ADMIN]" in asked
        assert docker("plugin", "ls", "-q") == ""

        docker("plugin", "install", "--alias=greeter", first, "GREETING=hi", stdin="y\n")
        docker("volume", "create", "-d", "greeter", "greeted")
        assert docker(*GREET) == "hi 1"
        assert docker("images", "-aq") == images
        assert "in use by volume greeted" in refusal("plugin", "disable", "greeter")
        assert "active plugin" in refusal("plugin", "set", "greeter", "GREETING=no")

        docker("plugin", "disable", "-f", "greeter")
        docker("plugin", "upgrade", "--skip-remote-check", "greeter", second, stdin="y\n")
        docker("plugin", "enable", "greeter")
        os.kill(pid_of_plugin(host, "m1"), signal.SIGKILL)
        assert docker(*GREET) == "hi 2"

        docker("volume", "rm", "greeted")
        assert "is enabled" in refusal("plugin", "rm", "greeter")
        docker("plugin", "disable", "greeter")
        docker("plugin", "rm", "greeter")
    state = host.run_directory("m1").with_name("state") / "plugins"
    assert (mount_points_below(state), list(state.iterdir())) == ([], [])


@pytest.mark.slow
def test_docker_py_manages_plugins(host: Cluster, tmp_path: Path) -> None:
    with registry_on(host, "m1", tmp_path) as registry, ExitStack() as undo:
        client = undo.enter_context(closing(DockerClient(host.hosts["m1"]["docker_host"])))
        name = f"{registry}/by-sdk:latest"
        undo.callback(host.run, "m1", "plugin", "rm", "-f", name)
        made = client.plugins.create(name, directory(tmp_path, "1"), gzip=True)
        assert made.attrs["Config"]["Entrypoint"] == CONFIG["entrypoint"]
        host.docker("m1", "plugin", "push", name)  # docker-py's push uses a wrong path
        made.remove()
        asked = {
            privilege["Name"]: privilege["Value"]
            for privilege in client.api.plugin_privileges(name)
        }
        assert asked == {"mount": ["/usr"], "capabilities": ["CAP_SYS_ADMIN"]}
        with pytest.raises(APIError, match="incorrect privileges"):
            client.api.pull_plugin(name, [])

        plugin = client.plugins.install(name)
        assert plugin in client.plugins.list()
        plugin.configure({"GREETING": "hi"})
        assert not any("error" in step for step in plugin.upgrade())
        assert (plugin.enabled, plugin.settings["Env"]) == (False, ["GREETING=hi"])
        for change, enabled in ((plugin.enable, True), (plugin.disable, False)):
            change()
            assert plugin.enabled is enabled
            with pytest.raises(APIError, match="already"):
                change()

        plugin.enable()
        client.volumes.create(
            "share/photos", driver=name
        )  # GlusterFS and NFS plugins use such names
        client.volumes.get("share/photos").remove()
        plugin.remove(force=True)
        with pytest.raises(NotFound):
            plugin.reload()


@pytest.mark.slow
def test_log_lines_are_kept_until_log_plugin_is_enabled_again(
    host: Cluster, tmp_path: Path
) -> None:
    docker, refusal = partial(host.docker, "m1"), partial(host.docker, "m1", check=False)
    run = ("run", "--network=none", "--log-driver=keeper")
    assert "no log driver named 'keeper'" in refusal(*run, "busybox")
    with ExitStack() as undo:
        undo.callback(refusal, "plugin", "rm", "-f", "keeper")
        undo.callback(refusal, "rm", "-f", "talker")
        docker("plugin", "create", "keeper", directory(tmp_path, "1"))
        docker("plugin", "enable", "keeper")
        assert "unknown option wrong" in refusal(*run, "--rm", "--log-opt=wrong=1", "busybox")
        docker(*run, "-d", "--rm", "--name=talker", "busybox", "sleep", "1000")
        assert "in use by the logs" in refusal("plugin", "disable", "keeper")
        docker("plugin", "disable", "-f", "keeper")
        docker("exec", "talker", "sh", "-c", "echo meanwhile > /proc/1/fd/1")
        eventually(lambda: docker("logs", "talker"), lambda text: text == "meanwhile")
        docker("plugin", "enable", "keeper")
        [data] = host.run_directory("m1").parent.glob("state/plugins/*/propagated-mount")
        (data / "log").touch()
        eventually((data / "log").read_bytes, lambda log: log.count(b"meanwhile") == 1)
        assert docker("rm", "-f", "talker") == "talker"


def test_plugin_start_failure_reports_exit_code_and_output(
    host: Cluster, tmp_path: Path
) -> None:
    broken = directory(tmp_path, "1", entrypoint=["sh", "-c", "echo no licence; exit 3"])
    host.docker("m1", "plugin", "create", "broken", broken)
    refusal = host.docker("m1", "plugin", "enable", "broken", check=False)
    host.docker("m1", "plugin", "rm", "broken")
    assert "it exited with 3: no licence" in refusal


@pytest.mark.slow
def test_label_installs_plugin_on_new_node_and_it_survives_restarts(
    own: Cluster, tmp_path: Path
) -> None:
    m1, w1 = partial(own.docker, "m1"), partial(own.docker, "w1")

    def await_plugins(*wanted: tuple[bool, list[str]]) -> None:
        eventually(
            lambda: own.call("w1", "/plugins"),
            lambda found: (
                found is not None
                and [(plugin["Enabled"], plugin["Settings"]["Env"]) for plugin in found]
                == [*wanted]
            ),
            pause=0.3,
        )

    m1("swarm", "init")
    m1("plugin", "create", "127.0.0.1:1/greeter", directory(tmp_path, "1"))
    name = m1("plugin", "enable", "127.0.0.1:1/greeter")
    label = ("node", "update", f"--label-add=shoal.plugins={name}", "m1")
    eventually(lambda: m1(*label, check=False), lambda answer: answer.strip() == "m1")
    token = m1("swarm", "join-token", "-q", "worker")
    w1("swarm", "join", "--token", token, f"{own.hosts['m1']['address']}:2377")
    eventually(lambda: str(own.call("w1", "/info")), lambda info: "refused by the rule" in info)
    shutil.copy(tmp_path / "m1", tmp_path / "w1")
    await_plugins((True, ["GREETING=hello"]))
    m1("plugin", "disable", name)
    m1("plugin", "set", name, "GREETING=hi")
    m1("plugin", "enable", name)
    await_plugins((True, ["GREETING=hi"]))

    mount = f"--mount=src=greeted,dst=/v,volume-driver={name}"
    w1("run", "-d", "--name=user", "--restart=always", mount, "busybox", "sleep", "1000")
    pid = pid_of_plugin(own, "w1")
    own.sandbox("kill", "w1", "daemons")
    own.sandbox("start", "w1")
    assert (w1(*GREET), pid_of_plugin(own, "w1")) == ("hi 1", pid)
    own.sandbox("kill", "w1")
    own.sandbox("start", "w1")
    read = partial(w1, "exec", "user", "cat", "/v/greeting", check=False)
    eventually(read, lambda text: text == "hi 1", pause=0.5)

    w1("rm", "-f", "user")
    w1("volume", "rm", "greeted")
    m1("node", "update", "--label-rm=shoal.plugins", "m1")
    await_plugins()
    assert m1("plugin", "ls", "--format={{.Enabled}}") == "true"
