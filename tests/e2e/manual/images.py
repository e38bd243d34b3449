"""Local substitutes for the Docker Hub images that the manual uses."""

from tests.e2e.cluster import ROOT, Cluster


def load_small_images(cluster: Cluster) -> None:
    """Give m1 `busybox`, and as `nginx` another web server: pages must not show its answers."""
    for archive in ("busybox-latest.tar", "demo-web-1.tar"):
        cluster.docker("m1", "load", "-i", str(ROOT / "build" / "images" / archive))
    cluster.docker("m1", "tag", "demo/web:1", "nginx")
