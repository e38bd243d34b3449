"""Bind mounts of project files, from `shoal deploy` on a manager to a worker's task."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from shoal.cli.apps.bind_files import BindFiles
from shoal.cli.apps.display import PlainDisplay
from shoal.cli.client.api import Client
from shoal.model.api.apps import DeployRequest
from shoal.model.apps.project_binds import image_name
from shoal.model.errors import FailedPrecondition, NotFound
from tests.e2e.cluster import Cluster, eventually
from tests.project_files import commit_files, project_of, write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

APP = "binds"
NODE = "w1"


def service(*volumes: str, **settings: Any) -> dict[str, Any]:
    return {
        "image": "busybox:latest",
        "pull_policy": "never",
        "command": ["sleep", "3600"],
        "init": True,
        "volumes": volumes,
        "deploy": {
            "placement": {"constraints": [f"node.hostname=={NODE}"]},
            "update_config": {"monitor": "1ms"},
        },
        **settings,
    }


class Folder:
    """A project's folder, and the app that it deploys."""

    def __init__(self, cluster: Cluster, path: Path) -> None:
        self.cluster = cluster
        self.path = path

    def write(self, **services: dict[str, Any]) -> None:
        text = json.dumps({"name": APP, "services": services})
        write_files(self.path, {"compose.yaml": text})

    def shoal(self, *words: str, status: int = 0) -> str:
        done = subprocess.run(
            [*self.cluster.shoal, *words],
            cwd=self.path,
            env={**os.environ, "DOCKER_HOST": self.cluster.hosts["m1"]["docker_host"]},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def container(self) -> str:
        found = eventually(
            lambda: self.cluster.containers_on(NODE, f"{APP}_web"), lambda now: len(now) == 1
        )
        return next(iter(found))

    def run(self, script: str) -> str:
        return self.cluster.docker(NODE, "exec", self.container(), "sh", "-ec", script)


@pytest.fixture
def folder(cluster: Cluster, tmp_path: Path) -> Iterator[Folder]:
    made = Folder(cluster, tmp_path / "project")
    yield made
    made.shoal("app", "rm", "--yes", APP)
    for name in cluster.docker(NODE, "volume", "ls", "-q", f"--filter=name={APP}_").split():
        remove = partial(cluster.run, NODE, "volume", "rm", "-f", name)
        eventually(remove, lambda done: done.returncode == 0)


def test_project_files_are_uploaded_and_app_writes_survive_deploys(folder: Folder) -> None:
    binds = ("./init:/init:ro", "./empty:/empty:ro", "./site:/site", "./state.json:/state")
    folder.write(web=service(*binds, "./missing:/missing"))
    files = {"init/run": "1", "empty": "", "site/a": "1", "site/b": "1", "state.json": "1"}
    commit_files(folder.path, files)
    (folder.path / "init/run").chmod(0o750)
    assert "nothing was built or changed" in folder.shoal("deploy", "--dry-run")
    assert "warning" not in folder.shoal("deploy")
    assert folder.run("stat -c '%a %s' /init/run /empty; cat /site/a /state").split() == [
        *("750", "1", "644", "0", "11")
    ]
    folder.run("! touch /init/new; printf app | tee /site/b /site/new /state /missing/row")

    container = folder.container()
    for path in folder.path.glob("*/*"):
        os.utime(path, (0, 0))
    output = folder.shoal("deploy")
    assert "No changes:" in output
    assert "Uploaded" not in output
    assert folder.container() == container

    write_files(folder.path, dict.fromkeys((*files, "site/laptop.db"), "2"))
    assert "Left out: 1 untracked file (1 B): ./site/laptop.db" in folder.shoal("deploy")
    show = "grep . /init/run /site/* /state /missing/row"
    kept = ["/site/b:app", "/site/new:app", "/state:app", "/missing/row:app"]
    assert folder.run(show).split() == ["/init/run:2", "/site/a:2", *kept]
    folder.shoal("rollback", APP)
    assert folder.run(show).split() == ["/init/run:1", "/site/a:1", *kept]


def test_data_of_a_stopped_container_is_copied_into_the_app(
    cluster: Cluster, folder: Folder
) -> None:
    folder.write(web=service("./data:/data"))
    data = folder.path / "data"
    data.mkdir()
    script = "cd /data; mkdir -m 700 db; echo row >db/rows; chown -R 70:71 .; exec sleep 3600"
    mount = f"--volume={folder.path}/data:/data"
    old = cluster.docker("m1", "run", "-d", "--init", mount, "busybox", "sh", "-c", script)
    try:
        eventually(lambda: data.stat().st_uid, lambda uid: uid == 70)
        refusal = folder.shoal("deploy", "--yes", status=1)
        assert "./data is in use" in refusal
        assert f"No changes were made to {APP}" in refusal
    finally:
        cluster.docker("m1", "rm", "-f", old)
    assert "warning" in folder.shoal("deploy")
    listing = "stat -c '%u:%g %a' /data /data/db; cat /data/db/rows"
    assert folder.run(listing).splitlines() == ["70:71 755", "70:71 700", "row"]
    folder.run("echo new >>/data/db/rows")
    assert (data / "db/rows").read_text() == "row\n"

    shutil.rmtree(data)  # as in a fresh clone
    assert "No changes:" in folder.shoal("deploy")
    assert folder.run("cat /data/db/rows").split() == ["row", "new"]


def test_host_alias_of_domain_survives_a_failed_first_deploy(folder: Folder) -> None:
    waiting = service(depends_on={"job": {"condition": "service_completed_successfully"}})
    folder.write(job=service(command=["false"]), web=waiting)
    folder.shoal("deploy", "--host", "lost.test:80", status=1)
    assert "web keeps --domain lost.test:80" in folder.shoal("deploy", "--dry-run")


async def test_file_that_appears_during_the_copy_leaves_no_image(
    cluster: Cluster, tmp_path: Path
) -> None:
    text = json.dumps({"name": APP, "services": {"web": service("./dump:/dump:ro")}})
    project = project_of(tmp_path, {"compose.yaml": text, "dump/rows": os.urandom(3 << 20)})
    url = cluster.hosts["m1"]["docker_host"]
    async with aclosing(Client(url, url.removeprefix("unix://"))) as client:
        files = BindFiles(client, project, PlainDisplay())
        content = (await files.read(DeployRequest(document=project.document)))["./dump"].tracked
        assert content is not None
        write_files(tmp_path, {"dump/late": ""})
        with pytest.raises(FailedPrecondition, match=r"\./dump/late changed while"):
            await files.upload()
        with pytest.raises(NotFound):
            await client.get(f"/images/{image_name(content)}/json", dict)
