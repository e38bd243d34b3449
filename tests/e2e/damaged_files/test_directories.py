"""What a file system check leaves: lost files and directories, and stray entries."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.e2e.damaged_files.kinds import Outcome, files_in, kind_of
from tests.e2e.damaged_files.used_host import UsedHost
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

_OF_CLUSTER = {"etcd", "identity", "manager"}
_OF_OBJECTS = {"containers", "images", "volumes"}


def missing(directory: Path) -> None:
    shutil.rmtree(directory)


def file(directory: Path) -> None:
    shutil.rmtree(directory)
    directory.write_text("garbage")


@pytest.fixture
def host(small_host: UsedHost) -> UsedHost:
    small_host.await_services()
    return small_host


@pytest.fixture(params=[missing, file])
def lose(request: pytest.FixtureRequest) -> Callable[[Path], None]:
    return request.param


def await_reports(host: UsedHost, *paths: Path) -> None:
    eventually(host.problems, lambda text: all(str(path) in text for path in paths))
    doctor = host.doctor()
    assert not [path for path in paths if str(path) not in doctor]
    assert "Traceback" not in host.log()


def test_stray_entries_cost_nothing(host: UsedHost) -> None:
    objects = [host.docker(kind, "ls", "-q") for kind in ("volume", "image")]
    with host.powered_off():
        for directory, _, _ in list(os.walk(host.state)):
            name = os.path.relpath(directory, host.state)
            if (
                not {"_data", "fs", "data"} & set(Path(name).parts[2:])
                and "layers/" not in name
            ):
                Path(directory, "lost+found/#12").mkdir(parents=True)
                Path(directory, "notes.json~").write_text("notes")
                Path(directory, ".#notes.json").symlink_to("root@host.12")
                Path(directory, os.fsdecode(b"\xff.json")).touch()
                Path(directory, os.fsdecode(b"\xfe/_data/a")).mkdir(parents=True)
    host.await_services()
    assert objects == [host.docker(kind, "ls", "-q") for kind in ("volume", "image")]
    assert host.docker("start", "-a", "stopped").startswith("kept")
    host.docker("system", "df")
    host.docker("system", "prune", "-f")
    for name in ("containers", "plugins", "volumes"):
        assert (host.state / name / "lost+found/#12").exists()
    assert "is damaged" not in host.problems() + host.doctor()
    assert "Traceback" not in host.log()


def test_lost_records_delete_no_data(host: UsedHost) -> None:
    container = host.state / "containers" / host.docker("inspect", "-f", "{{.Id}}", "lost")
    kept = (Outcome.DATA, Outcome.APART, Outcome.SPARE)
    with host.powered_off():
        for name in list(files_in(host.state)):
            if kind_of(name).outcome not in kept:
                (host.state / name).unlink()
        (container / "container.json.spare").unlink()
    host.await_services()
    assert (container / "fs/upper/kept").exists()
    assert {"data", "bound"} <= set(host.docker("volume", "ls", "-q").split())
    names = ("engine-id", "identity/node.key", "volumes/data/volume.json")
    await_reports(host, container / "container.json", *(host.state / name for name in names))
    tasks = ("service", "ps", "--no-trunc", "fenced")
    eventually(lambda: host.docker(*tasks), lambda text: "waits for volume bound" in text)


def test_lost_directories_cost_only_their_objects(host: UsedHost, lose) -> None:
    docker, state = host.docker, host.state
    container = state / "containers" / docker("inspect", "-f", "{{.Id}}", "lost")
    with host.powered_off():
        kept = {*_OF_CLUSTER, *_OF_OBJECTS, "overlay2"}
        others = [path for path in state.iterdir() if path.is_dir() and path.name not in kept]
        for directory in (
            *others,
            container,
            state / "volumes/data",
            state / "volumes/old/_data",
        ):
            lose(directory)
    host.cluster.await_running("m1", "fenced", 1)
    names = ("audit", "networks", "volumes/data", "volumes/old")
    await_reports(host, container, *(state / name for name in names))
    assert docker("inspect", "-f", "{{.State.Status}}", "plain") == "running"
    assert "is damaged" in docker("volume", "prune", "-af", check=False)
    tasks = ("service", "ps", "--no-trunc", "web")
    eventually(lambda: docker(*tasks), lambda text: "waits for volume data" in text)
    docker("volume", "create", "data")
    host.cluster.await_running("m1", "web", 1)
    docker("network", "create", "lan")


def test_node_starts_without_containers_images_and_volumes(host: UsedHost, lose) -> None:
    with host.powered_off():
        for name in _OF_OBJECTS:
            lose(host.state / name)
    await_reports(host, *(host.state / name for name in _OF_OBJECTS))
    host.cluster.load("busybox-latest")
    assert host.docker("run", "--rm", "-vnew:/new", "busybox", "echo", "1") == "1"


@pytest.mark.parametrize("name", sorted(_OF_CLUSTER))
def test_lost_keys_and_store_are_named_and_not_made_anew(
    host: UsedHost, lose, name: str
) -> None:
    directory = host.state / name
    with host.powered_off():
        lose(directory)
    said = eventually(host.doctor, lambda text: str(directory) in text and "restore" in text)
    assert "already part of a swarm" in host.docker("swarm", "init", check=False), said
    assert host.docker("run", "--rm", "-vdata:/data", "busybox", "cat", "/data/kept") == "kept"
    assert not [*directory.glob("*.key"), *directory.glob("data/member/wal")]
    assert "Traceback" not in host.log()
