"""The mesh's membership file."""

from pathlib import Path

import pytest

from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import load_membership, save_membership
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import FailedPrecondition
from shoal.model.mesh import MeshTopology

MEMBERSHIP = MeshMembership(address="10.63.0.1", topology=MeshTopology(subnet="10.63.0.0/22"))


@pytest.mark.parametrize("content", [b"", b"{", b'{"Address": "\xff"}'])
def test_damaged_membership_names_the_repair(tmp_path: Path, content: bytes) -> None:
    config = HostConfig(state=str(tmp_path))
    save_membership(config, MEMBERSHIP)
    assert load_membership(config) == MEMBERSHIP
    (tmp_path / "mesh" / "membership.json").write_bytes(content)
    with pytest.raises(FailedPrecondition, match="shoal node repair"):
        load_membership(config)
