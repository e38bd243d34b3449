"""Files that are uploaded to one manager reach the tasks of other nodes."""

import json
import subprocess

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.test_kept_images import hosts_with, image_id
from tests.polling import eventually
from tests.unit.agent.images.crafting import entry, folder, tar

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


def post(cluster: Cluster, path: str, body: bytes) -> dict[str, str]:
    socket = cluster.hosts["m1"]["docker_host"].removeprefix("unix://")
    command = ["curl", "-sS", "--unix-socket", socket, "--data-binary", "@-"]
    command += ["-H", "Content-Type: application/json", f"http://shoal{path}"]
    done = subprocess.run(command, input=body, capture_output=True, check=True)
    return dict(json.loads(done.stdout))


def upload(cluster: Cluster, archive: bytes) -> str:
    return post(cluster, f"/shoal/v1/files?name=shoal.invalid/files:{'a' * 64}", archive)[
        "Image"
    ]


def test_task_on_a_worker_mounts_uploaded_files(cluster: Cluster) -> None:
    directory = upload(cluster, tar(folder("files"), entry("files/.wh.a", b"directory\n")))
    file = upload(cluster, tar(entry("files", b"file\n")))
    identity = image_id(cluster, "m1", file)
    cluster.docker("m1", "image", "prune", "-f", "--filter", "label!=made")
    assert identity not in cluster.docker("m1", "images", "-q", "--no-trunc")
    assert identity in cluster.docker("m1", "images", "-qa", "--no-trunc")
    mounts = [
        {
            "Type": "image",
            "Source": image,
            "Target": target,
            "ImageOptions": {"Subpath": "files"},
        }
        for image, target in ((directory, "/conf"), (file, "/etc/app.conf"))
    ]
    container = {"Image": "busybox", "Args": ["sleep", "600"], "Init": True, "Mounts": mounts}
    placement = {"Constraints": ["node.hostname==w1"]}
    spec = {
        "Name": "files",
        "TaskTemplate": {"ContainerSpec": container, "Placement": placement},
    }
    assert "ID" in post(cluster, "/services/create", json.dumps(spec).encode())
    cluster.await_running("m1", "files", 1)
    task = container_of(cluster, "w1", "files")
    read = cluster.docker("w1", "exec", task, "cat", "/conf/.wh.a", "/etc/app.conf")
    assert read.split() == ["directory", "file"]
    assert "Read-only" in cluster.docker("w1", "exec", task, "touch", "/conf/b", check=False)
    eventually(lambda: hosts_with(cluster, file), lambda hosts: len(hosts) == 3)
    cluster.docker("m1", "service", "rm", "files")
