"""Validation of bind mount propagation."""

from pathlib import Path

import pytest

from agent.engine.mounts.propagation import check
from agent.engine.records import MountPoint
from shoal.common.linux.mountinfo import mounts
from shoal.model.errors import InvalidArgument

THERE = mounts(
    """22 1 8:1 / / rw,relatime - ext4 /dev/sda1 rw
23 22 8:2 / /srv/shared rw,relatime shared:5 - ext4 /dev/sda2 rw
24 22 8:3 / /srv/slave rw,relatime master:5 - ext4 /dev/sda3 rw
25 22 8:4 / /srv/both rw,relatime shared:6 master:5 - ext4 /dev/sda4 rw"""
)
ROOT = Path("/var/lib/agent")


def refused(source: str, propagation: str) -> str:
    mount = MountPoint(type="bind", source=source, destination="/b", propagation=propagation)
    try:
        check((mount,), ROOT, THERE)
    except InvalidArgument as error:
        return str(error)
    return ""


@pytest.mark.parametrize("propagation", ["", "private", "rprivate"])
def test_private_propagation_is_always_allowed(propagation: str) -> None:
    assert not refused("/srv", propagation)


@pytest.mark.parametrize("prefix", ["", "r"])
def test_shared_and_slave_propagation_need_matching_source_mount(prefix: str) -> None:
    message = "path /srv/x is mounted on / but it is not a"
    assert refused("/srv/x", f"{prefix}shared") == f"{message} shared mount"
    assert refused("/srv/x", f"{prefix}slave") == f"{message} shared or slave mount"
    assert refused("/srv/slave/x", f"{prefix}shared").endswith("not a shared mount")
    for source in ("/srv/shared/x", "/srv/both"):
        assert not refused(source, f"{prefix}shared")
        assert not refused(source, f"{prefix}slave")
    assert not refused("/srv/slave/x", f"{prefix}slave")


def test_rslave_is_allowed_for_agent_state_directory() -> None:
    for source in ("/var/lib", "/var/lib/agent", "/var/lib/agent/volumes/v"):
        assert not refused(source, "rslave")
