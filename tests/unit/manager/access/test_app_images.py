"""A manager on which Shoal is stopped keeps its tasks, but must not block image checks."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from manager.access.app_images import ImageRights
from shoal.common.clock import SystemClock
from shoal.model.errors import Unavailable
from shoal.model.formats.image_reference import parse_reference
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import ManagerInfo
from shoal.model.states import NodeRole
from tests.builders import at, make_node, tables


async def test_manager_whose_restart_is_overdue_is_not_asked():
    async def refuse(*_):
        raise Unavailable("connection refused")

    node = make_node("m2", role=NodeRole.MANAGER, manager=ManagerInfo(addr="m2"))
    record = NodeRestart(id=NodeRestart.id_for("m2"))
    view = tables(replace(node, session=None, lost_since=at(1)), record)
    rights = ImageRights(SimpleNamespace(memory=view, me="m1"), SystemClock(), refuse)
    image = parse_reference("nginx:1")
    with pytest.raises(Unavailable, match="try again"):
        await rights._copies(image, only_here=False)
    view.put(replace(record, overdue_loss=at(1)))
    assert await rights._copies(image, only_here=False) == []
