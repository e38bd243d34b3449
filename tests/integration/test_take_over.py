"""With the real restic: before a take-over, everything is read and nothing is written."""

from functools import partial
from pathlib import Path

import pytest

from manager.backup.storage.places import open_guarded
from manager.backup.storage.repositories import open_repositories
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.cluster_backups import Credentials, Destination
from shoal.model.errors import FailedPrecondition
from tests.integration.test_image_backups import running
from tests.unit.manager.api.manager_api import CLUSTER
from tests.unit.manager.backup.test_take_over import pause

pytestmark = [pytest.mark.timeout(600), pytest.mark.slow]


def times_of_change(place: Path) -> dict[Path, int]:
    """Folders count too, so a lock that was written and deleted shows."""
    return {path: path.stat().st_mtime_ns for path in place.rglob("*")}


async def test_images_return_and_nothing_at_the_place_changes(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.deploy(cluster.node.build(b"program"))
        await cluster.back_up()
        await cluster.manager.write(pause(cluster.clock.now()))
        before, blobs = times_of_change(cluster.place), dict(cluster.node.blobs)
        cluster.node.blobs.clear()
        await cluster.recover()
        assert cluster.node.blobs == blobs
        async with open_repositories(
            Destination(location=str(cluster.place)),
            Credentials(passphrase="another"),
            tmp_path,
            cluster.clock,
            cluster=CLUSTER,
            opener=partial(open_guarded, cluster.memory),
        ) as repositories:
            for write in (
                partial(repositories.add_passphrase, "open sesame"),
                partial(repositories.open_or_create, "data"),
                partial(repositories.images().note_needed, ["new"], cluster.clock.now()),
            ):
                with pytest.raises(FailedPrecondition, match=TAKE_OVER_COMMAND):
                    await write()
        assert times_of_change(cluster.place) == before
