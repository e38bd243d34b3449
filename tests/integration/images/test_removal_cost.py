"""Removing an image costs little more on a host with thousands of build steps."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.images import manifest
from agent.images.catalog_file import CatalogFile
from agent.images.new_image import ImageMaker
from shoal.common.clock import SystemClock
from tests.integration.building.test_cache import content, step
from tests.integration.images.test_store import opened

pytestmark = pytest.mark.root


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
    assert all(map(store.has_blob, kept.layers))
    assert not any(map(store.has_blob, removed))
