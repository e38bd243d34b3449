"""The advice when no manager of a saved cluster responds."""

import pytest

from shoal.cli.client.failover import connect_to_manager
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode
from shoal.model.errors import Unavailable


@pytest.mark.parametrize(("names", "advises_connect"), [("a", False), ("ab", True)])
async def test_silent_only_manager_is_to_be_checked_and_not_replaced(
    names: str, advises_connect: bool
) -> None:
    def connect(endpoint):
        raise Unavailable(f"{endpoint.url} does not respond")

    nodes = [SavedNode(node_id=n, name=n, url=f"ssh://{n}", is_manager=True) for n in names]
    with pytest.raises(
        Unavailable, match="is on and reachable, and run `shoal doctor`"
    ) as failed:
        async with connect_to_manager(SavedCluster(id="c", name="c", nodes=nodes), connect):
            pass
    assert ("cluster connect" in str(failed.value)) is advises_connect
