"""Tests for editing an app with bind mounts from the project directory."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from shoal.model.apps.records import ProjectOrigin
from shoal.model.errors import InvalidArgument
from tests.integration.compose.test_kept_files import Shop
from tests.project_files import project_of
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.bind_project import BindProject, Local

FILES = {
    "compose.yaml": """\
include: [db/compose.yaml]
services:
  web:
    image: web:1
    volumes:
      - .:/src:ro
      - ./uploads/:/uploads
      - ./run.sh:/run.sh:ro
      - ${PWD}/conf:/conf:ro
""",
    "db/compose.yaml": """\
services:
  db: {image: db, volumes: ["./data:/data", "logs:/logs"]}
volumes:
  logs: {driver_opts: {type: none, o: bind, device: logs}}
""",
    "run.sh": "#!/bin/sh\n",
}


async def deployed(cluster: AppCluster) -> BindProject:
    with TemporaryDirectory() as folder:
        project = project_of(Path(folder), FILES, name=APP, environment={"PWD": folder})
    app = BindProject(cluster)
    app.folder = {".": Local("code"), "./uploads": Local("logo", "photos")}
    origin = ProjectOrigin(directory=folder)
    assert (
        await app.deploy(
            project.document, files=project.files, origin=origin, written=project.written
        )
    ).succeeded
    return app


@simulated
async def test_edit_keeps_bind_mounts(cluster: AppCluster) -> None:
    app, shop = await deployed(cluster), Shop(cluster)
    assert app.sources("db") == {"/data": "shop_db-data", "/logs": "shop_db-logs"}
    source, mounts = shop.editor().source(), app.mounts("web")
    assert mounts["/conf"].type == "image"
    assert (source.text, source.notices) == (FILES["compose.yaml"], ())
    await shop.apply("web:1", "web:2")
    await shop.apply("web:2", "web:3", generated=True)
    await shop.apply("      - ./run.sh", "      - /cache\n      - ./run.sh")
    assert cluster.images()["web"] == "web:3"
    assert app.mounts("web") == mounts | {"/cache": app.mounts("web")["/cache"]}
    await shop.apply("      - .:/src:ro\n", "")
    assert app.mounts("web").keys() == {"/cache", "/uploads", "/conf"}


@simulated
async def test_changed_bind_needs_a_deploy(cluster: AppCluster) -> None:
    await deployed(cluster)
    for new in ("./other:/uploads", "./uploads:/other", "./uploads:/uploads:ro"):
        with pytest.raises(InvalidArgument, match="change this bind with `shoal deploy`"):
            Shop(cluster).edit("./uploads/:/uploads", new)
