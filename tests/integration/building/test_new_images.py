"""The images of build steps in a real store: their manifests and their memory."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.build.builder.config_limit import ConfigLimit
from agent.images import manifest as documents
from agent.images.image_maker import ImageMaker
from shoal.common.clock import SystemClock
from shoal.model.container import ContainerConfig
from shoal.model.errors import InvalidArgument
from tests.integration.building.test_cache import content, step
from tests.integration.images.test_store import opened
from tests.unit.agent.images.crafting import entry, oci_archive, oci_image, pieces, tar

pytestmark = pytest.mark.root


async def test_image_on_an_oci_base_has_only_oci_media_types(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    await store.load(pieces(oci_archive(*oci_image(tar(entry("base", b"x"))), {})))
    [base] = store.list()
    built = await ImageMaker(store, SystemClock()).make(step(base, "a"), content("a"))
    manifest, _ = store.manifest_and_config(built.id)
    assert manifest.media_type == documents.OCI_MANIFEST
    assert manifest.config.media_type == documents.OCI_CONFIG
    assert [layer.media_type for layer in manifest.layers] == [
        "application/vnd.oci.image.layer.v1.tar+gzip",
        "application/vnd.oci.image.layer.v1.tar+gzip",
    ]


async def test_step_shares_history_and_settings_with_its_parent(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    maker, config = ImageMaker(store, SystemClock()), ContainerConfig(labels={"a": "b"})
    first = await maker.make(replace(step(None, "a"), config=config), None)
    second = await maker.make(replace(step(first, "b"), config=config), None)
    for images in (store, await opened(tmp_path)):
        parent, child = images.find(first.id), images.find(second.id)
        assert child.history[0] is parent.history[0]
        assert child.config.labels is parent.config.labels


async def test_only_changed_settings_count_towards_the_limit(tmp_path: Path) -> None:
    maker = ImageMaker(await opened(tmp_path), SystemClock())
    large = ContainerConfig(labels={"a": "x" * (1 << 20)})
    parent = await maker.make(replace(step(None, "a"), config=large), None)
    limit = ConfigLimit()
    for _ in range(20):
        limit.check(parent, replace(step(parent, "b"), config=large))
    changed = ContainerConfig(labels={**large.labels, "b": ""})
    for _ in range(15):
        limit.check(parent, replace(step(parent, "b"), config=changed))
    with pytest.raises(InvalidArgument, match="add more than 16 MiB"):
        limit.check(parent, replace(step(parent, "b"), config=changed))


def test_config_too_large_to_pull_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="configuration would exceed 8 MiB"):
        ConfigLimit().check(None, step(None, "x" * (5 << 20)))
