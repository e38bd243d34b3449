"""Which requests from other nodes an agent serves."""

from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

from agent.api.listeners import managers_api
from agent.api.listeners.managers_api import ManagersApi
from shoal.common.pki.certificates import Peer, Role
from shoal.model.api.routes.table import ROUTES
from shoal.model.errors import PermissionDenied
from shoal.model.ids import ClusterID, NodeID


def answers(monkeypatch: pytest.MonkeyPatch, route: str, node: str, **peer: Any) -> bool:
    """Whether the agent of `own` in cluster `c` serves a node; it knows one manager, `m`."""
    fields: Any = {"role": Role.WORKER, "cluster_id": ClusterID("c"), **peer}
    found = Peer(node_id=NodeID(node), not_after=datetime(2027, 1, 1, tzinfo=UTC), **fields)
    monkeypatch.setattr(managers_api, "peer_of_transport", lambda _: found)
    identity = SimpleNamespace(cluster_id="c", node_id="own")
    state = SimpleNamespace(managers=[SimpleNamespace(node_id="m")])
    membership: Any = SimpleNamespace(
        agent=SimpleNamespace(state=lambda: state),
        identity=SimpleNamespace(get=lambda: identity),
    )
    unused: Any = None
    method, path = route.split(" ", 1)
    call: Any = SimpleNamespace(
        request=SimpleNamespace(transport=None, method=method), path=path
    )
    try:
        ManagersApi(membership, unused).guard(call)
    except PermissionDenied:
        return False
    return True


@pytest.mark.parametrize("route", sorted(map(str, ROUTES)))
def test_workers_may_only_read_the_version_and_images_and_call_copies(
    monkeypatch: pytest.MonkeyPatch, route: str
) -> None:
    """A copy of a volume itself rejects every node except its primary."""
    is_open = route == "GET /version" or route.startswith(
        ("GET /v2/", "HEAD /v2/", "POST /shoal/copies/")
    )
    assert answers(monkeypatch, route, "w") is is_open
    assert not answers(monkeypatch, route, "w", cluster_id=ClusterID("other"))
    assert answers(monkeypatch, route, "m", role=Role.MANAGER)
    assert answers(monkeypatch, route, "former", role=Role.MANAGER) is is_open
    assert answers(monkeypatch, route, "own", role=Role.MANAGER)
    assert answers(monkeypatch, route, "own") is is_open
