"""A sandbox whose hosts start with a released version."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.cluster import Cluster, build_images
from tests.upgrade.versions import TODAY, Version


@contextmanager
def release_sandbox[C: Cluster = Cluster](
    release: Version, managers: int, workers: int, *flags: str, kind: type[C] = Cluster
) -> Iterator[C]:
    """Start the hosts with these flags of `shoal sandbox up`, and remove them at the end."""
    build_images()
    cluster = kind(f"u{os.getpid() % 100000}")
    cluster.shoal = (str(release.shoal),)
    try:
        cluster.up(managers, workers, *flags)
        yield cluster
    finally:
        cluster.shoal = (str(TODAY.shoal),)  # a release leaves what later versions added
        cluster.sandbox("down")
