"""Removing an image costs little more on a host with thousands of build steps."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.images import manifest
from agent.images.image import Image, ImageConfig
from agent.images.image_maker import ImageMaker
from agent.images.on_disk.catalog import ImageRecord
from agent.images.on_disk.catalog_file import CatalogFile
from agent.images.on_disk.content import ImageContent
from agent.images.on_disk.settings import ImageSettings
from shoal.common.clock import SystemClock
from shoal.common.host.damaged_files import DamagedFiles
from tests.integration.building.test_cache import content, step
from tests.integration.images.test_store import opened
from tests.unit.agent.images.crafting import sha

pytestmark = pytest.mark.root
NO_LAYERS = Image(id="i", manifest_digest="", config=ImageConfig(), architecture="", os="")


async def test_image_and_its_steps_go_in_one_write_without_reading_other_images(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await opened(tmp_path)
    maker = ImageMaker(store, SystemClock())
    base = await maker.make(step(None, "base"), content("base"))
    kept = await maker.make(step(base, "kept"), content("kept"))
    copy = await maker.make(step(base, "copy"), content("copy"))
    label = await maker.make(step(copy, "label"), None)
    stage = await maker.make(step(None, "stage"), content("stage"))
    result = await maker.make(step(label, "result"), content("result"))
    await store.keep_stages(result.id, [stage.id])
    store = await opened(tmp_path)
    writes, write = [], CatalogFile.write
    blobs = {
        image.id: [layer.digest for layer in store.manifest_and_config(image.id)[0].layers]
        for image in store.list()
    }
    monkeypatch.setattr(manifest, "parse_manifest", Mock(side_effect=AssertionError))
    monkeypatch.setattr(
        CatalogFile, "write", lambda *given, frees: writes.append(write(*given, frees=frees))
    )

    removed = [name for _, name in await store.remove(result.id)]

    assert removed == [
        *(result.id, result.layers[-1], stage.id, stage.layers[-1]),
        *(label.id, copy.id, copy.layers[-1]),
    ]
    assert len(writes) == 1
    assert {image.id for image in store.list()} == {base.id, kept.id}
    assert all(map(store.has_blob, blobs[kept.id]))
    own = {*blobs[result.id], *blobs[stage.id]} - {*blobs[kept.id]}
    assert not any(map(store.has_blob, {*removed, *own}))


def test_manifests_of_thousands_of_images_are_read_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = ImageContent(tmp_path, ImageSettings(), DamagedFiles(tmp_path, tmp_path / "run"))
    stored.prepare()
    records = []
    for number in range(2000):
        config = manifest.Descriptor(
            digest=sha(b"%d" % number), size=1, media_type=manifest.DOCKER_CONFIG
        )
        document = manifest.compose_manifest(config, [])
        stored.blobs.path(sha(document)).write_bytes(document)
        records.append(ImageRecord(id=config.digest, manifest=sha(document)))
    monkeypatch.setattr(
        manifest, "parse_manifest", parse := Mock(wraps=manifest.parse_manifest)
    )

    for _removal in range(2):
        for record in records:
            assert record.manifest in stored.digests_of(record, NO_LAYERS)

    assert parse.call_count == len(records)
