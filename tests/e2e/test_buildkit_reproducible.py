"""File times in built images: real by default, reproducible with SOURCE_DATE_EPOCH."""

import io
import json
import os
import tarfile
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

DOCKERFILE = """
FROM busybox AS made
WORKDIR /work
RUN mkdir -p a/b && echo 1 > a/b/c && ln -s c a/b/d && rm /bin/vi && sleep 0.3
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
                found |= {member.name: int(member.mtime) for member in files}
    return found


def test_files_have_their_real_times(
    host: Cluster, client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    started = int((context / "Dockerfile").stat().st_mtime)
    client.metadata(context, "real", "-otype=image", f"-otype=docker,dest={tmp_path}/image.tar")
    seen = times(tmp_path / "image.tar")
    assert seen["in/given"] == EDITED
    assert started <= seen["work/a/b/c"] <= seen["seen"]
    assert host.docker("m1", "run", "--rm", "real", "cat", "/seen") == str(EDITED)


def test_file_touched_in_a_later_step_is_newer(
    host: Cluster, client: BuildKitClient, context: Path
) -> None:
    """The steps follow each other within a second, which is the usual resolution of a layer."""
    steps = [f"RUN touch /{number}" for number in range(4)]
    report = "RUN stat -c %y /0 /1 /2 /3 > /times"
    (context / "Dockerfile").write_text("\n".join(("FROM busybox", *steps, report)))
    client.metadata(context, "touched")
    seen = host.docker("m1", "run", "--rm", "touched", "cat", "/times").splitlines()
    assert seen == sorted(set(seen))


def test_cached_rebuild_with_shared_step_gives_same_image(
    client: BuildKitClient, context: Path
) -> None:
    stage = "FROM busybox AS {0}\nWORKDIR /common\nRUN touch same\nRUN touch {0}\n"
    text = f"{stage.format('a')}{stage.format('b')}COPY --from=a /common /from-a\n"
    (context / "Dockerfile").write_text(text)
    for flags in ((), ("--no-cache",)):
        first = client.metadata(context, "common", *flags)["containerimage.digest"]
        assert client.metadata(context, "common")["containerimage.digest"] == first


def test_source_date_epoch_gives_the_same_image_without_cache(
    host: Cluster, client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    """With SOURCE_DATE_EPOCH, the times of the client's files are ignored too."""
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
