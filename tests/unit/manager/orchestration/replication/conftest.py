import pytest

from tests.unit.manager.orchestration.replication.cluster import Cluster


@pytest.fixture
def cluster() -> Cluster:
    """Three nodes; the service `db` runs on n1, and its volume `data` has a copy on n2."""
    made = Cluster()
    made.deploy()
    assert (made.roles(), made.place()) == ("n1 n2", "n1")
    return made
