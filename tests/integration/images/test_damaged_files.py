"""Each kind of file in the image store is damaged in each way, and costs only its own image."""

import os
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agent.build.builder.sources.known_files import LayerDigests
from agent.image_cleanup.garbage_collection import removable_images
from agent.images.on_disk.blobs import LostBlob
from agent.images.sharing import whole_digest
from agent.images.trust.signatures import Evidence
from agent.runtime.oci import rootfs
from shoal.common.linux import libc
from shoal.model.errors import Internal, NotFound
from tests.damage.file_damage import ALL_DAMAGES
from tests.integration.images.damaged_store import BASE, OWN, TOP, Host
from tests.integration.images.file_kinds import IMAGE_FILES
from tests.integration.images.small_registry import KIND, Registry
from tests.integration.images.test_pull import index
from tests.unit.agent.images.crafting import docker_archive, oci_image, pieces, sha

pytestmark = pytest.mark.root

WAYS = {**ALL_DAMAGES, "missing": Path.unlink}
RECIPE = "7" * 64


@pytest.fixture
async def host(tmp_path):
    """A host with the pulled image `x:1`, and the loaded image `own:1` on the same base."""
    registry = Registry()
    manifest, registry.blobs = oci_image(BASE, TOP)
    registry.put("1", manifest)
    registry.put("1", index(registry), f"{KIND}index.v1+json")
    async with registry.serving() as address:
        host = await Host(tmp_path).start()
        host.name, host.registry = f"{address}/x:1", registry
        image = await host.store.pull(host.name)
        await host.store.load(pieces(docker_archive(BASE, OWN, tags=("own:1",))))
        layer = host.layer(TOP)
        digests = LayerDigests([layer])
        digests.files_in(b"/etc")
        digests.save()
        layer.with_suffix(f".{RECIPE}").touch()
        host.blob(image.id).with_suffix(".signatures").write_bytes(b'{"digests":["a"]}')
        (host.images / "tmp/left").write_bytes(b"unfinished")
        yield host


def file_of(host, kind):
    image, layer = host.store.find(host.name), host.layer(TOP)
    manifest, _ = host.store.manifest_and_config(image.id)
    return {
        "catalog": host.images / "catalog.json",
        "catalog copy": host.images / "catalog.copy",
        "configuration": host.blob(image.id),
        "manifest": host.blob(image.manifest_digest),
        "composed manifest": host.blob(host.store.find("own:1").manifest_digest),
        "index": host.blob(image.repo_digests[0].partition("@")[2]),
        "layer blob": host.blob(manifest.layers[1].digest),
        "signatures": host.blob(image.id).with_suffix(".signatures"),
        "layer size": layer.with_suffix(".json"),
        "layer digests": layer.with_suffix(".digests"),
        "layer recipe": layer.with_suffix(f".{RECIPE}"),
        "layer's gzip": layer.with_suffix(f".gzip-{manifest.layers[1].digest[7:]}"),
        "unpacked file": layer / "etc/c",
        "unfinished work": host.images / "tmp/left",
    }[kind]


async def test_every_file_of_the_store_has_a_row(host):
    files = [path for path in host.images.rglob("*") if not path.is_dir()]
    for path in (str(file.relative_to(host.state)) for file in files):
        assert any(row.matches(path) for row in IMAGE_FILES.values()), path
    for kind, row in IMAGE_FILES.items():
        assert row.matches(str(file_of(host, kind).relative_to(host.state)))


def cases():
    """CI has one way for each kind."""
    for number, kind in enumerate(IMAGE_FILES):
        for place, way in enumerate(WAYS):
            is_default = place == number % len(WAYS)
            yield pytest.param(kind, way, marks=() if is_default else pytest.mark.slow)


@pytest.mark.parametrize(("kind", "way"), list(cases()))
async def test_damaged_file_costs_only_its_image(host, kind, way):
    row, file = IMAGE_FILES[kind], file_of(host, kind)
    before = {image.id: image for image in host.store.list()}
    image = host.store.find(host.name)
    WAYS[way](file)

    store = (await host.start()).store
    assert store.find("own:1") in before.values()
    await host.saved("own:1")
    assert await store.layers(image.id) == (host.layer(TOP), host.layer(BASE))
    if row.found == "use":
        await store.verify(image.id)
        assert store.trust.evidence_for(image.id).signatures == Evidence().signatures
        assert set(LayerDigests([host.layer(TOP)]).files_in(b"/etc")) == {b"c", b"d"}
    if row.is_rebuilt or (kind, way) == ("signatures", "missing"):
        assert not host.problems()
        assert {image.id: image for image in store.list()} == before
    else:
        (problem,) = host.problems()
        assert str(file) in problem.reason
        assert host.name in problem.reason
        assert problem.remedies[0].command == f"docker pull {image.repo_digests[0]}"
        assert (await host.start()).problems() == (problem,)

    if kind != "signatures":
        assert await host.store.pull(host.name) == image
        assert not host.problems()
        await host.saved(host.name)
    assert (host.layer(TOP) / "etc/c").read_bytes() == b"upper"
    await host.store.remove(host.name)
    await host.store.remove("own:1")
    assert not host.problems()
    assert not [*(host.images / "layers").iterdir(), *(host.images / "blobs/sha256").iterdir()]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["configuration", "manifest", "layer blob"])
async def test_damaged_image_is_not_passed_on_and_can_be_removed(host, kind):
    image = host.store.find(host.name)
    WAYS["garbage"](file := file_of(host, kind))
    with pytest.raises(LostBlob, match=f"{file} is missing or damaged"):
        await host.saved(host.name)
    with pytest.raises(NotFound, match="damaged"):
        whole_digest(host.store, f"image@{image.manifest_digest}")
    await (await host.start()).store.remove(host.name)
    assert not host.problems()
    assert not host.layer(TOP).exists()
    await host.saved("own:1")


@pytest.mark.slow
async def test_load_in_another_compression_ends_the_report(host):
    WAYS["cut"](file_of(host, "layer blob"))
    assert (await host.start()).problems()
    await host.store.load(pieces(docker_archive(BASE, TOP)))
    assert not host.problems()
    await host.saved(host.name)


@pytest.mark.slow
async def test_image_without_configuration_is_missing_for_new_containers(host):
    WAYS["zeroed"](file := file_of(host, "configuration"))
    store = (await host.start()).store
    assert [image.repo_tags for image in store.list()] == [("own:1",)]
    with pytest.raises(NotFound, match=f"No such image: .*{file}"):
        await store.trust.check(host.name)


@pytest.mark.slow
async def test_container_keeps_shared_layer_of_image_without_configuration(host):
    image = host.store.find(host.name)
    for file in [file_of(host, kind) for kind in ("configuration", "manifest")]:
        file.unlink()
    store = (await host.start(used=[image.id])).store
    await store.remove("own:1")
    assert (host.layer(BASE) / "etc/a").exists()
    assert (host.layer(TOP) / "etc/c").exists()
    assert len(host.problems()) == 2


@pytest.mark.parametrize("way", ["zeroed", "missing"])
async def test_images_are_kept_when_catalog_and_its_copy_are_lost(host, way):
    before, pulled = host.store.list(), host.store.find(host.name)
    for file in [file_of(host, kind) for kind in ("catalog", "catalog copy")]:
        WAYS[way](file)
    await host.start()
    store = (await host.start()).store
    assert {image.id for image in store.list()} == {image.id for image in before}
    assert store.find(pulled.repo_digests[0]).id == pulled.id
    assert all(image.by_deployer and image.unpublished_manifests for image in store.list())
    assert not removable_images(store.list(), store.is_used, datetime.max.replace(tzinfo=UTC))
    (problem,) = host.problems()
    assert "catalog.json" in problem.title

    assert not (await store.pull(host.name)).is_recovered
    await store.load(pieces(docker_archive(BASE, OWN, tags=("own:1",))))
    assert not store.find("own:1").by_deployer
    assert not host.problems()


@pytest.mark.slow
async def test_mounted_layer_is_kept_when_nothing_else_is_left(host, tmp_path):
    (merged := tmp_path / "merged").mkdir()
    lower = f"lowerdir={host.layer(TOP)}:{host.layer(BASE)}"
    libc.mount("overlay", merged, libc.MS_RDONLY, "overlay", lower)
    try:
        shutil.rmtree(host.images / "blobs")
        for name in ("catalog.json", "catalog.copy"):
            os.unlink(host.images / name)
        await host.start()
        assert (merged / "etc/c").read_bytes() == b"upper"
        assert not host.layer(OWN).exists()
    finally:
        libc.detach_mount(merged)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "more"), [("many", 40), ("with space", 1)])
async def test_mounted_layer_is_kept_however_the_overlay_names_it(tmp_path, name, more):
    host = await Host(tmp_path / name).start()
    await host.store.load(pieces(docker_archive(BASE, TOP, tags=("x:1",))))
    others = [host.state / f"{number:064}" for number in range(more)]
    for other in others:
        other.mkdir()
    merged = rootfs.mount(tmp_path / "fs", [host.layer(TOP), *others])
    try:
        await host.store.remove("x:1")
        assert (merged / "etc/c").read_bytes() == b"upper"
        assert not host.layer(BASE).exists()
    finally:
        rootfs.unmount(tmp_path / "fs")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["catalog", "catalog copy"])
async def test_flipped_bit_in_a_name_is_corrected(host, kind):
    file = file_of(host, kind)
    file.write_bytes((right := file.read_bytes()).replace(b"own:1", b"own:3", 1))
    assert (await host.start()).store.find("own:1").repo_tags == ("own:1",)
    assert file.read_bytes() == right


async def test_catalog_of_later_version_is_not_rebuilt(host):
    (file := host.images / "catalog.json").write_bytes(b'{"format": 2, "images": {}}')
    with pytest.raises(Internal, match="has format 2"):
        await host.start()
    assert file.exists()
    assert host.blob(sha(OWN)).exists()


@pytest.mark.slow
async def test_damaged_blob_counts_as_lost_when_it_cannot_be_moved(host):
    (host.state / "damaged").touch()
    WAYS["zeroed"](file := file_of(host, "layer blob"))
    image = host.store.find(host.name)
    await host.store.verify(image.id)
    assert host.store.lost_blobs(image.id) == [file]
    assert host.problems()
    await host.store.pull(host.name)
    await host.saved(host.name)
    assert not host.problems()
