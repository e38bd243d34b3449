"""Commit, import, list and prune images with the Docker CLI on one host."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

CHANGE = """
echo new > /made; ln /made /again; rm /bin/vi; mkdir -m 1777 /d; mknod /pipe p
touch -d '2001-02-03 00:00:00' /d/old; chown 7:8 /made; chmod 4711 /made
"""
LOOK = (
    "cat /made; ls /bin/vi; stat -c '%a %u %g %h %F' /made /d /pipe; stat -c %Y /d/old; echo $A"
)
SEEN = """new
ls: /bin/vi: No such file or directory
4711 7 8 2 regular file
1777 0 0 2 directory
644 0 0 1 fifo
981158400
1"""


@pytest.fixture
def made(host: Cluster) -> Iterator[str]:
    """An image committed from a container with every kind of file change."""
    host.docker("m1", "run", "--name", "changed", "busybox", "sh", "-c", CHANGE)
    options = ("-a", "me", "-m", "why", "-c", "ENV A=1", "-c", 'CMD ["sh"]')
    host.docker("m1", "commit", *options, "changed", "made:1")
    yield "made:1"
    host.docker("m1", "rm", "changed")
    host.docker("m1", "rmi", "made:1")


def test_commit_preserves_file_changes_and_metadata(host: Cluster, made: str) -> None:
    seen = host.docker("m1", "run", "--rm", made, "sh", "-c", f"({LOOK}) 2>&1")
    assert seen == SEEN
    [about] = json.loads(host.docker("m1", "inspect", made))
    assert (about["Author"], about["Comment"], about["Config"]["Cmd"]) == ("me", "why", ["sh"])
    assert about["Parent"] == host.docker("m1", "inspect", "-f", "{{.Id}}", "busybox")
    assert host.docker("m1", "history", "-q", made).splitlines()[0] == about["Id"][7:19]


def test_an_image_of_another_platform_is_not_removed(host: Cluster, made: str) -> None:
    refused = host.docker("m1", "rmi", "--platform", "linux/s390x", made, check=False)
    assert "does not match the specified platform (linux/s390x)" in refused
    assert made in host.docker("m1", "images", "--format", "{{.Repository}}:{{.Tag}}")


def test_commit_preserves_a_replaced_directory(host: Cluster, made: str) -> None:
    change = "rm -r /d; mkdir /d; echo x > /d/only"
    host.docker("m1", "run", "--name", "replaced", made, "sh", "-c", change)
    image = host.docker("m1", "commit", "replaced")
    assert host.docker("m1", "run", "--rm", image, "ls", "/d") == "only"
    host.docker("m1", "rm", "replaced")
    host.docker("m1", "rmi", image)


def test_commit_leaves_container_running_and_rejects_invalid_change(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name", "busy", "busybox", "sleep", "60")
    image = host.docker("m1", "commit", "busy")
    assert host.docker("m1", "inspect", "-f", "{{.State.Status}}", "busy") == "running"
    layers = "{{len .RootFS.Layers}}"
    same = host.docker("m1", "inspect", "-f", layers, "busybox")
    assert host.docker("m1", "inspect", "-f", layers, image) == same
    refused = host.docker("m1", "commit", "-c", "RUN make", "busy", check=False)
    assert "RUN is not a valid change command" in refused
    host.docker("m1", "rm", "-f", "busy")
    host.docker("m1", "rmi", image)


def test_an_exported_container_is_imported(host: Cluster, made: str, tmp_path: Path) -> None:
    host.docker("m1", "create", "--name", "exported", made)
    file = str(tmp_path / "root.tar")
    host.docker("m1", "export", "-o", file, "exported")
    options = ("-m", "from a file", "-c", 'ENTRYPOINT ["cat"]')
    image = host.docker("m1", "import", *options, file, "imported:1")
    assert host.docker("m1", "run", "--rm", "imported:1", "/made") == "new"
    shown = host.docker("m1", "history", "--format", "{{.Comment}}", image)
    assert shown == "from a file"
    host.docker("m1", "rm", "exported")
    host.docker("m1", "rmi", image)


def test_images_are_listed_and_pruned_and_emit_events(host: Cluster, made: str) -> None:
    host.docker("m1", "tag", made, "other/name:2")
    form = "{{.Repository}}:{{.Tag}}"
    assert host.docker("m1", "images", "--format", form, "other/*") == "other/name:2"
    host.docker("m1", "rmi", "other/name:2")
    loose = host.docker("m1", "commit", "changed")
    assert host.docker("m1", "images", "-q", "-f", "dangling=true") == loose[7:19]
    pruned = host.docker("m1", "image", "prune", "-f")
    assert f"deleted: {loose}" in pruned
    form = "{{.Action}} {{.Actor.Attributes.name}}"
    told = host.docker("m1", "events", "--since=1m", "--until=-1s", "--format", form)
    assert {"tag other/name:2", f"delete {loose}", f"create {loose}"} <= set(told.splitlines())
