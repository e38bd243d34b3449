"""What the commands say about replicated volumes, before they change anything."""

from pathlib import Path

import pytest

from shoal.cli.apps.deploy.replication_check import check_manager_replicates
from shoal.cli.client.api import UnknownRoute
from shoal.cli.node.removal import lost_copies
from shoal.model.api.hosts import Inventory, InventoryItem
from shoal.model.api.replicated_volumes import (
    CopyState,
    CopyStatus,
    ReplicatedVolumeStatus,
    VolumeState,
)
from shoal.model.errors import FailedPrecondition
from tests.project_files import project_of

COMPOSE = """
    services:
      db: {image: db, volumes: ["data:/data"]}
    volumes:
      data: {labels: %s}
    """


class OlderManager:
    url = "ssh://old"

    async def send(self, *_):
        raise UnknownRoute("page not found")


@pytest.mark.parametrize("labels", ["{shoal.volumes.copies: 2}", "[shoal.volumes.copies=2]"])
async def test_label_is_not_deployed_through_an_older_manager(tmp_path: Path, labels: str):
    project = project_of(tmp_path, {"compose.yaml": COMPOSE % labels})
    with pytest.raises(FailedPrecondition, match=r"needs Shoal 0\.3, and ssh://old would"):
        await check_manager_replicates(OlderManager(), project)


async def test_plain_volume_is_deployed_through_an_older_manager(tmp_path: Path):
    project = project_of(tmp_path, {"compose.yaml": COMPOSE % "{shoal.volumes.copies: 1}"})
    assert await check_manager_replicates(OlderManager(), project) is None


@pytest.mark.parametrize(
    ("second", "leaving", "warning"),
    [
        (CopyState.CURRENT, {"a"}, "is left with one copy, on b"),
        (CopyState.CURRENT, {"a", "b"}, "loses the data in volume data, which is current only"),
        (CopyState.STALE, {"a"}, "loses the data in volume data, which is current only on a."),
        (CopyState.STALE, {"b"}, ""),
        (CopyState.CURRENT, {"c"}, ""),
    ],
)
def test_node_removal_warns_of_current_copies(second, leaving, warning):
    copies = (
        CopyStatus(node="a", hostname="a", state=CopyState.PRIMARY),
        CopyStatus(node="b", hostname="b", state=second),
    )
    status = ReplicatedVolumeStatus(name="data", state=VolumeState.OK, copies=copies)
    volumes = Inventory(items=(InventoryItem(id="", name="data", replication=status),))
    said = "".join(lost_copies(volumes, leaving))
    assert warning in said
    assert bool(said) == bool(warning)
