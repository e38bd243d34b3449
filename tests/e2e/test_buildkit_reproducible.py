"""The same input gives the same image, whenever it is built."""

import io
import json
import os
import tarfile
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

DOCKERFILE = """
FROM busybox AS made
WORKDIR /work
RUN mkdir -p a/b && echo 1 > a/b/c && ln -s c a/b/d && rm /bin/vi && sleep 1.1
ARG SOURCE_DATE_EPOCH
FROM busybox
ENV A=1
COPY given /in/given
COPY --from=made /work /work
COPY --chmod=600 <<END /a/written
hello
END
RUN --mount=type=cache,target=/c/d --mount=type=bind,target=/context cp /context/given /c/d/
RUN stat -c %Y /in/given > /seen; echo $SOURCE_DATE_EPOCH >> /seen
"""
EDITED = 1_700_000_000


@pytest.fixture
def context(tmp_path: Path) -> Path:
    found = tmp_path / "context"
    found.mkdir()
    (found / "Dockerfile").write_text(DOCKERFILE)
    (found / "given").write_text("x")
    os.utime(found / "given", (EDITED, EDITED))
    return found


def times(archive: Path) -> dict[str, int]:
    """Return the times of the files in an image's upper layers."""
    found: dict[str, int] = {}
    with tarfile.open(archive) as opened:
        manifest = json.load(opened.extractfile("manifest.json"))  # type: ignore[arg-type]
        for layer in manifest[0]["Layers"][1:]:
            content = opened.extractfile(layer).read()  # type: ignore[union-attr]
            with tarfile.open(fileobj=io.BytesIO(content)) as files:
                found |= {each.name: int(each.mtime) for each in files}
    return found


def test_the_same_image_again(
    host: Cluster, client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    flags = ("--no-cache", "--output=type=image", f"-otype=docker,dest={tmp_path}/image.tar")
    first, second = (client.metadata(context, "again", *flags) for _ in "12")
    assert first["containerimage.digest"] == second["containerimage.digest"]
    [about] = json.loads(host.docker("m1", "inspect", "again"))
    seen = times(tmp_path / "image.tar")
    assert seen["in/given"] == EDITED  # as Docker keeps it
    newest = max(seen.values())
    assert host.docker("m1", "run", "--rm", "again", "cat", "/seen") == f"{EDITED}\n{newest}"
    assert about["Created"].startswith("20")
    assert seen["work/a/b/c"] <= seen["seen"] == newest


def test_times_that_the_client_sets(
    host: Cluster, client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    """With SOURCE_DATE_EPOCH, not even the times of the client's files count."""
    ids = []
    flags = ("--build-arg=SOURCE_DATE_EPOCH=1600000000", "--no-cache")
    for edited in (EDITED, EDITED + 5):
        os.utime(context / "given", (edited, edited))
        built = client.metadata(
            context, "fixed", f"-otype=docker,dest={tmp_path}/image.tar", *flags
        )
        ids.append(built["containerimage.config.digest"])
    assert ids[0] == ids[1]
    assert set(times(tmp_path / "image.tar").values()) == {1_600_000_000}
    created = host.docker("m1", "inspect", "-f", "{{.Created}}", ids[0])
    assert created == "2020-09-13T12:26:40Z"
