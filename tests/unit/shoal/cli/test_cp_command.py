"""`shoal cp` with a substitute for the node, whose `/var/run` is a symlink to `/run`."""

import argparse
import base64
import io
import json
import sys
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import pytest

from shoal.cli.apps.targets import Replica, Target
from shoal.cli.cp import command, replica_files
from shoal.cli.cp.packing import pack
from shoal.cli.cp.task_files import TaskFiles
from shoal.model.errors import ClusterError, NotFound
from shoal.model.formats.go_file_mode import DIRECTORY
from tests.builders import START
from tests.project_files import write_files

DIRECTORIES = {"/app", "/app/cache", "/run", "/run/app", "/run/data", "/var"}
REPLICA = Replica(
    name="web.1",
    task_id="t",
    container_id="c",
    host="w1",
    state="running",
    since=START,
    error="",
    is_wanted=True,
)


class Node:
    def __init__(self, archive):
        self.archive = archive

    async def head(self, route, query):
        if query["path"] not in {*DIRECTORIES, "/var/run"}:
            raise NotFound("no such file")
        found = {"mode": DIRECTORY}
        if query["path"] == "/var/run":
            found = {"mode": 0, "linkTarget": "/run"}
        return {"x-docker-container-path-stat": base64.b64encode(json.dumps(found).encode())}

    async def get(self, route, kind):
        mounts = [{"Type": "volume", "Destination": "/var/run/data"}]
        tmpfs = {"/var/run/app": "", "/app/cache": ""}
        return msgspec.convert({"Mounts": mounts, "HostConfig": {"Tmpfs": tmpfs}}, kind)

    async def send(self, method, route, body, query):
        self.archive = b"".join([chunk async for chunk in body])

    @asynccontextmanager
    async def stream(self, method, route, query):
        async def chunks():
            yield self.archive

        yield chunks()


@pytest.fixture
def copy(tmp_path, monkeypatch, capsys):
    """Return a function that runs the command, and returns its status and its messages."""

    async def replicas(client, name):
        return Target([SimpleNamespace(name="web")]), [REPLICA]

    async def run(*words):
        command.add_arguments(parser := argparse.ArgumentParser())
        node = Node(b"".join(pack("app", "app", pytest.fail)))
        try:
            status = await command._copy(node, parser.parse_args(words))
        except ClusterError as error:
            return 1, str(error)
        return status, capsys.readouterr().err

    write_files(tmp_path, {"app/cache/page": "page", "logo": "logo"})
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(replica_files, "awake_replicas", replicas)
    return run


@pytest.mark.parametrize("path", ["shop/web:/var/run/app", "shop/web:/run/app"])
async def test_tmpfs_that_is_mounted_through_a_symlink_is_refused(copy, path):
    for words in (("logo", path), (path, "out")):
        status, messages = await copy(*words)
        assert (status, "/run/app is a tmpfs mount" in messages) == (1, True)


async def test_volume_that_is_mounted_through_a_symlink_counts_as_volume(copy):
    status, messages = await copy("logo", "shop/web:/var/run/data/")
    assert (status, "not in a volume" in messages) == (0, False)


@pytest.mark.parametrize(
    ("words", "warns"),
    [
        (("shop/web:/app", "out"), True),
        (("app", "shop/web:/"), True),
        (("app/cache/.", "shop/web:/app"), False),
    ],
)
async def test_copy_warns_of_tmpfs_inside_the_directory(copy, words, warns):
    status, messages = await copy(*words)
    assert (status, "warning: /app/cache is a tmpfs mount" in messages) == (0, warns)


async def test_empty_standard_input_is_refused(copy, monkeypatch):
    async def read_input():
        return b""

    monkeypatch.setattr(command, "read_input", read_input)
    status, messages = await copy("-", "shop/web:/app")
    assert (status, "standard input is empty" in messages) == (1, True)


async def test_full_disk_behind_standard_output_is_an_error_message(copy, monkeypatch):
    with io.FileIO("/dev/full", "w") as full, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", full)
        status, messages = await copy("shop/web:/app", "-")
    assert (status, "No space left" in messages) == (1, True)


@pytest.mark.parametrize("words", [("logo", "shop/web:/app/"), ("shop/web:/app", "out")])
async def test_copy_goes_to_the_volumes_if_its_task_has_just_crashed(copy, words, monkeypatch):
    async def gone(self, route, kind):
        raise NotFound("No such container: c")

    async def is_serving(client, replica):
        return False

    @asynccontextmanager
    async def volume_files(client, *names, reads):
        monkeypatch.setattr(Node, "get", inspect)
        yield TaskFiles(client, "other"), "w2"

    inspect = Node.get
    monkeypatch.setattr(Node, "get", gone)
    monkeypatch.setattr(replica_files, "is_serving", is_serving)
    monkeypatch.setattr(replica_files, "volume_files", volume_files)
    status, messages = await copy(*words)
    assert (status, "web.1 on w2" in messages) == (0, True)
