"""The init layer hides nothing of the image, except its `/etc/mtab`."""

import stat
from pathlib import Path

import pytest

from agent.runtime.oci.init_layer import with_init_layer


@pytest.fixture
def image(tmp_path: Path) -> Path:
    (layer := tmp_path / "image").mkdir()
    return layer


def test_etc_keeps_the_mode_of_the_topmost_layer_that_has_it(tmp_path: Path, image: Path):
    (image / "etc").mkdir()
    (image / "etc").chmod(0o775)
    layer, *others = with_init_layer(tmp_path / "fs", [tmp_path / "empty", image], ())
    assert others == [tmp_path / "empty", image]
    assert stat.S_IMODE((layer / "etc").stat().st_mode) == 0o775
    assert (layer / "etc/mtab").readlink() == Path("/proc/mounts")


def test_link_at_etc_is_neither_hidden_nor_followed(tmp_path: Path, image: Path):
    (outside := tmp_path / "outside").mkdir()
    (image / "etc").symlink_to(outside)
    layer, _ = with_init_layer(tmp_path / "fs", [image], ())
    assert [path.name for path in layer.iterdir()] == [".dockerenv"]
    assert not list(outside.iterdir())


def test_paths_that_the_container_mounts_are_left_out(tmp_path: Path, image: Path):
    layer, _ = with_init_layer(tmp_path / "fs", [image], {"/.dockerenv", "/etc/mtab"})
    assert not list(layer.iterdir())
