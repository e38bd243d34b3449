"""Multi-stage builds and their progress output, with BuildKit clients."""

import re
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient, cached_steps
from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

STAGES = """
ARG base=busybox
FROM $base AS unneeded
RUN exit 9
FROM $base AS left
RUN echo left > /said; touch /ready; sleep 2
FROM $base AS right
RUN echo right > /said; sleep 2
ENV nothing=shown
FROM left
WORKDIR /results
COPY --from=right /said right
COPY --from=later /said later
CMD cat /said right later
FROM scratch AS later
COPY said /
"""


@pytest.mark.slow
def test_only_needed_stages_run_and_in_parallel(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(STAGES)
    (tmp_path / "said").write_text("later\n")
    with client.running(tmp_path, "stages:1", "--target=3") as building:
        eventually(lambda: host.docker("m1", "ps", "-q").split(), lambda ids: len(ids) == 2)
        _, stderr = building.communicate(timeout=60)
    assert building.returncode == 0, stderr
    assert host.docker("m1", "run", "--rm", "stages:1").split() == ["left", "right", "later"]
    assert set(re.findall(r"^#\d+ \[(.*)", stderr, re.MULTILINE)) == {
        "internal] load build definition from Dockerfile",
        "internal] load build context",
        "left 1/2] FROM docker.io/library/busybox:latest",
        "left 2/2] RUN echo left > /said; touch /ready; sleep 2",
        "right 1/2] FROM docker.io/library/busybox:latest",
        "right 2/2] RUN echo right > /said; sleep 2",
        "later 1/1] COPY said /",
        "stage-3 1/3] WORKDIR /results",
        "stage-3 2/3] COPY --from=right /said right",
        "stage-3 3/3] COPY --from=later /said later",
    }


@pytest.mark.slow
def test_failed_stage_cancels_other_stages(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox AS slow\nRUN sleep 50\nFROM busybox\nRUN sleep 1; exit 3\n"
        "COPY --from=slow / /slow"
    )
    done = client.build(tmp_path, "stages:2")
    assert done.returncode != 0
    assert "stage-1 2/3] RUN sleep 1; exit 3" in done.stderr
    assert host.docker("m1", "ps", "-aq") == ""


def test_circular_stage_dependency_is_rejected(client: BuildKitClient, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox AS one\nCOPY --from=two /a /\nFROM busybox AS two\nCOPY --from=one /a /\n"
    )
    done = client.build(tmp_path, "stages:3")
    assert "need each other" in done.stderr


@pytest.mark.slow
def test_stage_images_are_removed_with_final_image(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    before = host.docker("m1", "images", "-aq").split()
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox AS one\nRUN echo own > /one\nFROM busybox\nCOPY --from=one /one /\n"
    )
    shown = host.docker("m1", "images", "-q").split()
    assert client.build(tmp_path, "stages:4").returncode == 0
    assert len(host.docker("m1", "images", "-q").split()) == len(shown) + 1
    host.docker("m1", "image", "prune", "-f")
    client.buildx("prune", "-f")
    assert client.build(tmp_path, "stages:4").stderr.count("CACHED") == 4
    host.docker("m1", "rmi", "stages:4")
    assert set(host.docker("m1", "images", "-aq").split()) <= set(before)


def test_steps_of_failed_build_are_prunable_cache(
    client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM busybox\nCOPY Dockerfile /left\nENV a=b\nCOPY no /\n"
    )
    assert client.build(tmp_path, "stages:5").returncode != 0
    client.buildx("prune", "-f", "--max-used-space=10gb")
    usage = client.buildx("du", "--verbose")
    assert "in /left" in usage
    assert "local source for context" in usage
    client.buildx("prune", "-f")
    assert "ID:" not in client.buildx("du", "--verbose")
    assert not cached_steps(client.build(tmp_path, "stages:5").stderr)["COPY Dockerfile /left"]
