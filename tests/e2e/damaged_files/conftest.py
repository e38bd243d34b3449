"""The host whose files are damaged."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.damaged_files.used_host import UsedHost


@pytest.fixture
def small_host(images: None, tmp_path: Path) -> Iterator[UsedHost]:
    cluster = Cluster(f"files{os.getpid() % 100000}")
    try:
        cluster.up(1, 0)
        cluster.load("busybox-latest")
        host = UsedHost(cluster)
        host.use_basics(tmp_path)
        yield host
    finally:
        cluster.sandbox("down")
