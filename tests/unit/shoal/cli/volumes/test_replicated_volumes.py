"""What the commands say about replicated volumes, before they change anything."""

import pytest

from manager.api.live.removal_risks import lost_copies
from shoal.model.api.hosts import Inventory, InventoryItem
from shoal.model.api.replicated_volumes import (
    CopyState,
    CopyStatus,
    ReplicatedVolumeStatus,
    VolumeState,
)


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
