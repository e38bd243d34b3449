"""Importing and exporting the build cache: registry, inline and local."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient, cached_steps
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import registry_on

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

DOCKERFILE = """
FROM busybox AS made
RUN head -c 9 /dev/urandom > /never-the-same
FROM busybox
ENV A=1
RUN head -c 9 /dev/urandom > /nor-this
COPY given /
COPY --from=made /never-the-same /
"""


@pytest.fixture(scope="module")
def registry(host: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with registry_on(host, "m1", tmp_path_factory.mktemp("registry")) as address:
        yield address


@pytest.fixture
def context(tmp_path: Path) -> Path:
    found = tmp_path / "context"
    found.mkdir()
    (found / "Dockerfile").write_text(DOCKERFILE)
    (found / "given").write_text("x")
    return found


def forget(host: Cluster, image: str) -> None:
    """Remove a built image and the cache."""
    host.docker("m1", "rmi", "-f", image)
    while "Deleted" in host.docker("m1", "image", "prune", "-f"):
        pass
    assert "No such" in host.docker("m1", "inspect", image, check=False)


@pytest.mark.parametrize("kind", ["registry", "local"])
def test_exported_cache_restores_all_stages(
    host: Cluster, client: BuildKitClient, context: Path, registry: str, kind: str
) -> None:
    to = source = f"type=registry,ref={registry}/cache:1"
    if kind == "local":
        to, source = (f"type=local,{key}={context.parent}/cache" for key in ("dest", "src"))
    image = client.metadata(context, "cached", f"--cache-to={to},mode=max")[
        "containerimage.digest"
    ]
    forget(host, image)
    again = client.build(context, "cached", f"--cache-from={source}")
    assert list(cached_steps(again.stderr).values()) == [True] * 4
    assert host.docker("m1", "inspect", "-f", "{{.Id}}", "cached") == image
    forget(host, image)


@pytest.mark.slow
def test_inline_cache_restores_steps_of_its_image(
    host: Cluster, client: BuildKitClient, context: Path, registry: str
) -> None:
    name = f"{registry}/inline:1"
    (context / "Dockerfile").write_text("FROM busybox\nRUN head -c 9 /dev/urandom > /random\n")
    done = client.build(context, name, "--push", "--cache-to=type=inline")
    assert done.returncode == 0, done.stderr
    first = host.docker("m1", "inspect", "-f", "{{.Id}}", name)
    host.docker("m1", "rmi", name)
    done = client.build(context, name, f"--cache-from={name}", f"--cache-to={registry}/other:1")
    assert "CACHED" in done.stderr, done.stderr
    assert host.docker("m1", "inspect", "-f", "{{.Id}}", name) == first


@pytest.mark.slow
def test_missing_cache_source_and_ignored_export_error_pass(
    client: BuildKitClient, context: Path, registry: str
) -> None:
    unwritable = f"--cache-to=type=local,dest={context.parent}/größe"
    done = client.build(
        context, "", f"--cache-from={registry}/nothing:1", f"{unwritable},ignore-error=true"
    )
    assert done.returncode == 0, done.stderr
    done = client.build(context, "", unwritable)
    assert done.returncode != 0
    assert "use a path of ASCII characters" in done.stderr


@pytest.mark.slow
def test_image_with_the_same_large_copy_twice_is_cached_saved_and_pulled(
    host: Cluster, client: BuildKitClient, context: Path, registry: str
) -> None:
    for number in range(600):
        (context / f"file{number}").write_text(str(number))
    (context / "Dockerfile").write_text(
        "FROM busybox\nCOPY . /app\nRUN rm /app/file1*\nCOPY . /app\n"
    )
    name, saved = f"{registry}/twice:1", str(context.parent / "saved.tar")
    done = client.build(context, name, "--push", "--cache-to=type=inline")
    assert done.returncode == 0, done.stderr
    image, *layers = host.docker(
        "m1", "inspect", "-f", "{{.Id}}{{range .RootFS.Layers}} {{.}}{{end}}", name
    ).split()
    assert len(set(layers)) < len(layers) - 8
    host.docker("m1", "save", "-o", saved, name)
    for restore in (
        lambda: host.docker("m1", "load", "-i", saved),
        lambda: host.docker("m1", "pull", name),
        lambda: client.build(context, name, f"--cache-from=type=registry,ref={name}"),
    ):
        forget(host, image)
        restore()
        assert host.docker("m1", "inspect", "-f", "{{.Id}}", name) == image
        count = "ls /app/file* | wc -l"
        assert host.docker("m1", "run", "--rm", name, "sh", "-c", count) == "600"
    forget(host, image)
