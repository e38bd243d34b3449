"""After a change of any one input, a cached build equals an uncached one.

Each change runs with one of the two protocols. `--full` runs both. `--seed` chooses another
random project, and `--fresh-seed` adds three.
"""

import io
import json
import os
import random
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.build_changes import BUILDKIT_CHANGES, CHANGES, LAYERED_COPIES, Project
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "change" not in metafunc.fixturenames:
        return
    cases = [
        (change, protocol)
        for number, change in enumerate(CHANGES)
        for turn, protocol in enumerate(("buildkit", "classic"))
        if metafunc.config.getoption("full") or number % 2 == turn
    ]
    cases += [(change, "buildkit") for change in BUILDKIT_CHANGES]
    metafunc.parametrize(("change", "protocol"), cases)


@pytest.fixture(autouse=True)
def _remove_images(host: Cluster) -> Iterator[None]:
    """Without it, the long form leaves hundreds of images to the next test file."""
    yield
    host.docker("m1", "image", "prune", "-f")


def build(client: BuildKitClient, project: Project, *flags: str) -> str:
    """Build the project and return the image's id."""
    flags = ("-q", *project.flags, *flags)
    if project.is_buildkit:
        done = client.build(project.root, "", *flags)
    else:
        done = client.run("env", "DOCKER_BUILDKIT=0", "docker", "build", *flags, project.root)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def describe(host: Cluster, image: str) -> tuple[Any, list[Any]]:
    """Return an image's configuration and the files of each layer, without times."""
    command = ("docker", "-H", host.hosts["m1"]["docker_host"], "save", image)
    saved = subprocess.run(command, capture_output=True, check=True, timeout=60).stdout
    with tarfile.open(fileobj=io.BytesIO(saved)) as archive:
        [manifest] = json.loads(read(archive, "manifest.json"))
        config = json.loads(read(archive, manifest["Config"]))["config"]
        return config, [list_layer(read(archive, name)) for name in manifest["Layers"]]


def read(archive: tarfile.TarFile, member: str | tarfile.TarInfo) -> bytes:
    content = archive.extractfile(member)
    assert content is not None
    return content.read()


def list_layer(layer: bytes) -> list[Any]:
    with tarfile.open(fileobj=io.BytesIO(layer)) as archive:
        return [
            (
                *(member.name, member.type, member.mode, member.uid, member.gid),
                member.linkname,
                {key: value for key, value in member.pax_headers.items() if "xattr" in key},
                read(archive, member) if member.isreg() else b"",
            )
            for member in archive
        ]


@pytest.mark.seeds(1, fresh=3)
def test_cached_build_equals_uncached_build(
    host: Cluster, client: BuildKitClient, tmp_path: Path, change: str, protocol: str, seed: int
) -> None:
    dice = random.Random(f"{change} {protocol} {seed}")
    project = Project(tmp_path / "context", dice, is_buildkit=protocol == "buildkit")
    edit = (CHANGES | BUILDKIT_CHANGES)[change](project)
    project.write()
    before = describe(host, build(client, project))
    edit()
    dockerfile = project.write()
    cached = describe(host, build(client, project))
    uncached = describe(host, build(client, project, "--no-cache"))
    assert uncached != before, f"the change has no effect on:\n{dockerfile}"
    assert cached == uncached, dockerfile


@pytest.mark.seeds(1, fresh=3)
@pytest.mark.parametrize("protocol", ["buildkit", "classic"])
def test_changes_of_a_large_copy_replace_few_layers_and_add_none(
    host: Cluster, client: BuildKitClient, tmp_path: Path, protocol: str, seed: int
) -> None:
    dice = random.Random(f"{protocol} {seed}")
    project = Project(tmp_path / "context", dice, is_buildkit=protocol == "buildkit")
    project.step = dice.choice(LAYERED_COPIES)
    changed, deleted, renamed, touched = dice.sample(project.add_many_files(), 4)
    secrets = {changed.read_bytes(), deleted.read_bytes()}
    dockerfile = project.write()
    layers = describe(host, build(client, project))[1]
    assert len(layers) > 8
    for edit in (
        lambda: changed.write_text(project.word()),  # of the same size, and then the same time
        deleted.unlink,
        lambda: renamed.rename(renamed.with_suffix(".new")),
    ):
        edit()
        project.write()
        os.utime(touched, (5, 5))
        image, before = build(client, project), layers
        layers = describe(host, image)[1]
        assert len(layers) == len(before), dockerfile
        assert 1 <= sum(layer not in before for layer in layers) <= 2, dockerfile
    assert secrets.isdisjoint(member[-1] for layer in layers for member in layer)
    oldest = "find /out -type f | xargs stat -c %Y | sort -n | head -1"
    assert host.docker("m1", "run", "--rm", image, "sh", "-c", oldest).strip() == "5"
    assert layers == describe(host, build(client, project, "--no-cache"))[1], dockerfile
