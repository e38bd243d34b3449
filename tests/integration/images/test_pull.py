"""Pulls from a small test registry on loopback."""

import io
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from agent.images.image import Progress
from agent.images.on_disk.settings import ImageSettings
from agent.images.sharing import is_part_of, offered_digest
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.model.errors import InvalidArgument, NotFound, Unavailable
from shoal.model.formats.registry_auth import RegistryAuth
from tests.integration.images.small_registry import KIND, Registry
from tests.unit.agent.images.crafting import entry, oci_image, sha, tar

pytestmark = pytest.mark.root

LAYER = tar(entry("f", b"hello"))
AUTH = RegistryAuth(username="me", password="pass word")


@pytest.fixture
def registry() -> Registry:
    registry = Registry()
    manifest, blobs = oci_image(LAYER)
    registry.blobs |= blobs
    registry.put("1", manifest)
    return registry


@pytest.fixture
async def host(registry: Registry) -> AsyncIterator[str]:
    async with registry.serving() as address:
        yield address


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(
        tmp_path / "images", SystemClock(), ImageSettings(platform="linux/amd64")
    )
    await store.open()
    return store


def left_in(tmp_path: Path) -> list[Path]:
    """Return the temporary files that pulls left behind."""
    return [file for file in (tmp_path / "images/tmp").rglob("*") if file.is_file()]


def index(registry: Registry) -> bytes:
    digest, size = registry.manifests["1"][1], len(registry.manifests["1"][1])
    entries = ",".join(
        f'{{"mediaType":"{KIND}manifest.v1+json","digest":"{entry_digest}","size":{size},'
        f'"platform":{{"os":"linux","architecture":"{arch}"}}}}'
        for entry_digest, arch in ((sha(b"other"), "s390x"), (sha(digest), "amd64"))
    )
    return f'{{"schemaVersion":2,"manifests":[{entries}]}}'.encode()


async def test_second_pull_reports_image_is_up_to_date(
    store: ImageStore, host: str, tmp_path: Path
) -> None:
    steps: list[Progress] = []
    image = await store.pull(f"{host}/team/x:1", progress=steps.append)
    assert image.repo_tags == (f"{host}/team/x:1",)
    assert image.repo_digests == (f"{host}/team/x@{image.manifest_digest}",)
    assert [step.status for step in steps] == [
        "Pulling from team/x",
        "Pulling fs layer",
        "Download complete",
        "Pull complete",
        f"Digest: {image.manifest_digest}",
        f"Status: Downloaded newer image for {host}/team/x:1",
    ]
    assert await store.pull(f"{host}/team/x:1", progress=steps.append) == image
    assert steps[-1].status == f"Status: Image is up to date for {host}/team/x:1"
    [lower] = await store.layers(image.id)
    assert (lower / "f").read_bytes() == b"hello"
    assert left_in(tmp_path) == []


async def test_saved_multi_platform_image_names_only_the_pulled_manifest(
    store: ImageStore, host: str, registry: Registry
) -> None:
    """`kind load` imports all platforms that the archive names, and fails at a missing one."""
    registry.put("all", index(registry), f"{KIND}index.v1+json")
    await store.pull(f"{host}/x:all")
    async with store.saved_archive([f"{host}/x:all"]) as archive:
        whole = b"".join([data async for data in archive])
    with tarfile.open(fileobj=io.BytesIO(whole)) as saved:
        [named] = msgspec.json.decode(saved.extractfile("index.json").read())["manifests"]
        blob = saved.extractfile(f"blobs/{named['digest'].replace(':', '/')}").read()
    assert blob == registry.manifests["1"][1]


async def test_existing_layers_are_not_fetched(
    store: ImageStore, host: str, registry: Registry
) -> None:
    await store.pull(f"{host}/x:1")
    manifest, blobs = oci_image(LAYER, tar(entry("g", b"more")))
    [lower, _] = msgspec.json.decode(manifest)["layers"]
    registry.put("2", manifest)
    registry.blobs = {
        digest: blob for digest, blob in blobs.items() if digest != lower["digest"]
    }
    steps: list[Progress] = []
    image = await store.pull(f"{host}/x:2", progress=steps.append)
    shown = [step.status for step in steps if step.layer == lower["digest"][7:19]]
    assert shown == ["Already exists"]
    assert len(await store.layers(image.id)) == 2
    assert await store.puller.tags(f"{host}/x", None) == [f"{host}/x:1", f"{host}/x:2"]


async def test_pull_survives_concurrent_removal_of_an_existing_layer(
    store: ImageStore, host: str, registry: Registry
) -> None:
    await store.pull(f"{host}/x:1")
    manifest, blobs = oci_image(LAYER, tar(entry("g", b"more")))
    [lower, upper] = msgspec.json.decode(manifest)["layers"]
    registry.put("2", manifest)
    registry.blobs = {
        digest: blob for digest, blob in blobs.items() if digest != lower["digest"]
    }
    removed: list[tuple[str, str]] = []

    async def remove(digest: str) -> None:
        if digest == upper["digest"]:
            removed.extend(await store.remove(f"{host}/x:1"))

    registry.before_blob = remove
    image = await store.pull(f"{host}/x:2")
    assert removed
    assert all(path.exists() for path in await store.layers(image.id))


async def test_pull_selects_the_matching_platform_from_an_index(
    store: ImageStore, host: str, registry: Registry
) -> None:
    digest = registry.put("multi", index(registry), f"{KIND}index.v1+json")
    image = await store.pull(f"{host}/x:multi")
    assert image.repo_digests == (f"{host}/x@{digest}",)
    assert store.find(f"{host}/x@{digest}") == image
    assert store.blob_path(digest).exists()
    assert offered_digest(store, f"{host}/x@{digest}") == digest
    assert await is_part_of(store, [digest], image.manifest_digest)
    assert await is_part_of(store, [digest], image.id)
    remote = await store.puller.describe(f"{host}/x:multi")
    assert (remote.digest, remote.media_type) == (digest, f"{KIND}index.v1+json")
    assert [str(platform) for platform in remote.platforms] == ["linux/s390x", "linux/amd64"]
    with pytest.raises(NotFound, match="no matching manifest for linux/arm64"):
        await store.pull(f"{host}/x:multi", platform="linux/arm64")


async def test_describe_reports_the_platform_of_a_single_manifest(
    store: ImageStore, host: str
) -> None:
    remote = await store.puller.describe(f"{host}/x:1")
    assert [str(platform) for platform in remote.platforms] == ["linux/amd64"]


async def test_private_registry_requires_credentials(
    store: ImageStore, host: str, registry: Registry, tmp_path: Path
) -> None:
    registry.locked = "Basic"
    with pytest.raises(NotFound) as refused:
        await store.pull(f"{host}/x:1")
    assert str(refused.value) == (
        f"pull access denied for {host}/x, repository does not exist or may require "
        "'docker login': denied: requested access to the resource is denied"
    )
    assert (await store.pull(f"{host}/x:1", AUTH)).repo_tags == (f"{host}/x:1",)
    assert left_in(tmp_path) == []
    assert "pass word" not in repr(AUTH)


async def test_bad_tag_blob_or_reference_fails_and_wrong_platform_warns(
    store: ImageStore, host: str, registry: Registry
) -> None:
    with pytest.raises(NotFound) as unknown:
        await store.pull(f"{host}/x:nope")
    assert str(unknown.value) == (
        f"manifest for {host}/x:nope not found: manifest unknown: manifest unknown"
    )
    registry.blobs = dict.fromkeys(registry.blobs, b"damaged")
    with pytest.raises(Exception, match=r"[Dd]igest|could not be pulled"):
        await store.pull(f"{host}/x:1")
    assert store.list() == ()
    registry.blobs = oci_image(LAYER)[1]
    steps: list[Progress] = []
    await store.pull(f"{host}/x:1", platform="linux/arm64", progress=steps.append)
    assert any(step.status.startswith("WARNING: image with reference") for step in steps)
    with pytest.raises(InvalidArgument, match="invalid reference format"):
        await store.pull("a//b")


async def test_unreachable_registry_is_reported(store: ImageStore) -> None:
    for name in ("127.0.0.1:9/x", "nosuch.invalid/x"):
        with pytest.raises(Unavailable, match="cannot be reached"):
            await store.pull(name)
