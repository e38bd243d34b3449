"""The check before a restore finds the PostgreSQL versions that the restored files have."""

import asyncio
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.backups.files import snapshots
from agent.backups.jobs import VolumeJobs
from agent.volumes.postgres_versions import postgres_versions
from shoal.common.backup.restic import Restic
from shoal.model.backups.volume_jobs import RestoreJob
from shoal.model.errors import NotFound
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(600)]

NESTED = {
    "18/docker/PG_VERSION": "18\n",
    "18/docker/base/PG_VERSION": "18\n",
    "[old] *data/PG_VERSION": "9.6\n",
    "a/b/c/PG_VERSION": "13\n",
    "too/deep/for/it/PG_VERSION": "12\n",
    "damaged/PG_VERSION": "sixteen\n",
    "damaged/base/1/PG_VERSION": "16\n",
    "line\nbreak/PG_VERSION": "15\n",
}


@pytest.fixture(scope="module")
def restic(tmp_path_factory: pytest.TempPathFactory) -> Restic:
    directory = tmp_path_factory.mktemp("restic")
    found = Restic(str(directory / "repository"), "key", directory)
    asyncio.run(found.run("init"))
    return found


@pytest.mark.parametrize(
    ("files", "versions"),
    [
        ({"PG_VERSION": "16\n", "base/1/PG_VERSION": "16\n"}, {"": "16"}),
        (NESTED, {"18/docker": "18", "[old] *data": "9.6", "a/b/c": "13"}),
    ],
)
async def test_check_reports_the_versions_of_the_saved_files(
    restic: Restic, tmp_path: Path, files, versions
) -> None:
    write_files(volume := tmp_path / "_data", files)
    saved = await snapshots.save_files(restic, volume, {})
    engine = Mock()
    engine.plugins.records = {}
    engine.volumes.get.side_effect = NotFound("no such volume")
    jobs = VolumeJobs(engine, Mock(), Mock(), Mock(restic=lambda _: nullcontext(restic)))
    job = RestoreJob(volume="data", access=Mock(), snapshot=saved.snapshot_id, only_checks=True)
    async with jobs.stage(job, print) as staged:
        assert staged.postgres_versions == postgres_versions(volume, "") == versions
