"""A deploy changes the options of a volume that has no data of its own.

Host directories stand in for the shares of a file server.
"""

import json
import os
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.test_service_volumes import SLEEPER, await_no_container, inside, on
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def hosts():
    found = Cluster(f"cvo{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


def deploy(hosts: Cluster, file: Path, services: dict, options: dict, status: int = 0) -> str:
    """Deploy the app that has the name of `file`."""
    services = {
        name: SLEEPER | {"volumes": ["data:/data"], "restart": "always"} | own
        for name, own in services.items()
    }
    file.write_text(
        json.dumps({"services": services, "volumes": {"data": {"driver_opts": options}}})
    )
    words = ("deploy", "--yes", f"--name={file.name}", "-f", str(file))
    return shoal(hosts, "m1", *words, status=status)


def bind(directory: Path) -> dict[str, str]:
    return {"type": "none", "o": "bind", "device": str(directory)}


def test_overlapping_tasks_follow_a_change_its_failure_and_a_rollback(
    hosts: Cluster, tmp_path: Path
) -> None:
    write_files(tmp_path, {"old/name": "old", "new/name": "new"})
    service = on("node.hostname==m1") | {"x-shoal-overlap": True}
    apply = partial(deploy, hosts, tmp_path / "media", {"a": service, "b": service})

    def seen() -> list[str]:
        return [inside(hosts, "m1", f"media_{name}", "cat /data/name") for name in "ab"]

    apply(bind(tmp_path / "old"))
    assert "failed to mount" in apply(bind(tmp_path / "missing"), status=1)
    assert seen() == ["old", "old"]
    assert "gets another device" in apply(bind(tmp_path / "new"))
    assert seen() == ["new", "new"]
    assert (
        hosts.docker("m1", "run", "--rm", "-vmedia_data:/d", "busybox", "cat", "/d/name")
        == "new"
    )
    assert "No changes" in apply(bind(tmp_path / "new"))
    hosts.kill_agent("m1")
    eventually(partial(hosts.run, "m1", "node", "ls"), lambda done: not done.returncode)
    assert "other settings" not in shoal(hosts, "m1", "rollback", "media", "--yes")
    assert seen() == ["old", "old"]

    hosts.docker("m1", "stack", "rm", "media")
    await_no_container(hosts, "m1", "media_a")
    await_no_container(hosts, "m1", "media_b")
    apply(bind(tmp_path / "new"))
    assert seen() == ["new", "new"]
    shoal(hosts, "m1", "app", "rm", "media", "--volumes", "--yes")
    await_no_container(hosts, "m1", "media_a")
    await_no_container(hosts, "m1", "media_b")
    assert [(tmp_path / name / "name").read_text() for name in ("old", "new")] == ["old", "new"]
    mounts = Path(f"/proc/{hosts.pids('m1')['agent']}/mountinfo")
    eventually(mounts.read_text, lambda text: str(tmp_path) not in text)


def test_read_only_volume_becomes_writable(hosts: Cluster, tmp_path: Path) -> None:
    write_files(tmp_path, {"share/name": "old"})
    apply = partial(deploy, hosts, tmp_path / "photos", {"a": on("node.hostname==m1")})
    write = partial(inside, hosts, "m1", "photos_a", "echo new >/data/name; cat /data/name")
    apply(bind(tmp_path / "share") | {"o": "bind,ro"})
    assert write().strip() == "old"
    apply(bind(tmp_path / "share") | {"o": "bind,rw"})
    assert write().strip() == "new"
    hosts.docker("m1", "stack", "rm", "photos")


def test_node_that_was_down_gets_the_new_options(hosts: Cluster, tmp_path: Path) -> None:
    write_files(tmp_path, {"old/name": "old", "new/name": "new"})
    apply = partial(deploy, hosts, tmp_path / "each", {"a": {"deploy": {"mode": "global"}}})
    apply(bind(tmp_path / "old"))
    hosts.reboot("w1", stays_off=True)
    eventually(partial(hosts.node_state, "m1", "w1"), lambda state: state.lower() == "down")
    apply(bind(tmp_path / "new"))
    hosts.sandbox("start", "w1")
    read = partial(inside, hosts, "w1", "each_a", "cat /data/name")
    eventually(read, lambda name: name == "new", ignoring=(AssertionError,))
    hosts.docker("m1", "stack", "rm", "each")


def test_tmpfs_grows_and_keeps_its_files_while_tasks_overlap(
    hosts: Cluster, tmp_path: Path
) -> None:
    service = on("node.hostname==m1") | {"x-shoal-overlap": True}
    apply = partial(deploy, hosts, tmp_path / "cache", {"a": service})
    options = {"type": "tmpfs", "device": "tmpfs"}
    apply(options | {"o": "size=1m,noexec"})
    inside(hosts, "m1", "cache_a", "echo kept >/data/file")
    apply(options | {"o": "size=2m,noexec"})
    seen = inside(hosts, "m1", "cache_a", "cat /data/file; grep /data /proc/mounts")
    assert all(word in seen for word in ("kept", "size=2048k", "noexec")), seen
    hosts.docker("m1", "stack", "rm", "cache")


def test_share_is_mounted_with_the_corrected_login(hosts: Cluster, tmp_path: Path) -> None:
    apply = partial(deploy, hosts, tmp_path / "login", {"a": on("node.hostname==m1")}, status=1)
    for user in ("mistyped", "corrected"):  # no server runs, so the mount fails
        login = f"username={user},password=hush-{user}"
        said = apply({"type": "cifs", "device": "//127.0.0.1/media", "o": login})
        assert f"username={user},password=********" in said
        assert "hush" not in said
    hosts.docker("m1", "stack", "rm", "login")


def test_copy_reaches_host_path_and_changed_volume_unless_their_node_is_down(
    hosts: Cluster, tmp_path: Path
) -> None:
    write_files(tmp_path, {"old/name": "old", "new/name": "new", "host/name": "", "one": ""})
    (source := tmp_path / "name").write_text("copied")
    volumes = ["data:/data", f"{tmp_path}/host:/host", f"{tmp_path}/one:/one"]
    service = on("node.hostname==w1") | {"volumes": volumes}
    for device in ("old", "new"):
        deploy(hosts, tmp_path / "files", {"a": service}, bind(tmp_path / device))
    shoal(hosts, "m1", "app", "stop", "files", "--yes")
    for target in ("/data/", "/host/", "/one"):
        assert "on w1" in shoal(hosts, "m1", "cp", str(source), f"files/a:{target}")
    found = [(tmp_path / n).read_text() for n in ("old/name", "new/name", "host/name", "one")]
    assert found == ["old", "copied", "copied", "copied"]
    assert str(tmp_path) not in Path(f"/proc/{hosts.pids('w1')['agent']}/mountinfo").read_text()

    hosts.reboot("w1", stays_off=True)
    eventually(partial(hosts.node_state, "m1", "w1"), lambda state: state.lower() == "down")
    assert "w1, which is down" in shoal(
        hosts, "m1", "cp", str(source), "files/a:/host", status=1
    )
    hosts.sandbox("start", "w1")
    hosts.docker("m1", "stack", "rm", "files")
