"""The digests that are kept with layers, against reading the mounted image."""

import os
import stat
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import pytest

from agent.build.builder.mounted_image import mount_layers
from agent.build.builder.sources import files as sources
from agent.build.builder.sources.known_files import KnownFile, LayerDigests
from agent.build.builder.sources.source_reader import Origin, SourceReader
from agent.disk.overlay_attributes import OPAQUE

pytestmark = pytest.mark.root
ODD_NAME = os.fsdecode(b"\xff")


def layer(directory: Path, files: Mapping[str, str]) -> Path:
    directory.mkdir()
    for path, content in files.items():
        file = directory / path
        file.parent.mkdir(parents=True, exist_ok=True)
        if content == "whiteout":
            os.mknod(file, stat.S_IFCHR)
        elif content == "opaque":
            os.setxattr(file.parent, OPAQUE, b"y")
        elif content.startswith("->"):
            file.symlink_to(content[2:])
        elif content.startswith("="):
            file.hardlink_to(directory / content[1:])
        else:
            file.write_text(content)
            os.utime(file, (1, 1))
    return directory


async def count_reads(work: Path, layers: Sequence[Path], wanted: str) -> int:
    """Return how many files a build reads, after checking what it has found."""
    reads, read_file = [], sources.read_file

    def counting(descriptor: int) -> KnownFile:
        reads.append(descriptor)
        return read_file(descriptor)

    async with mount_layers(work / "mount", layers) as image:
        origin = Origin(root=image.root, load_known=partial(LayerDigests, layers))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sources, "read_file", counting)
            found = await SourceReader().find(
                origin, lambda root, known: sources.find_sources(root, wanted, known)
            )
        assert found == sources.find_sources(image.root, wanted)
    return len(reads)


async def test_only_the_files_of_a_new_layer_are_read(tmp_path: Path) -> None:
    files = {"app/a": "1", "app/b": "=app/a", f"app/{ODD_NAME}/{ODD_NAME}": "2", "bin/sh": "3"}
    base = layer(tmp_path / "base", {**files, "link": "->/app"})
    first, second = (layer(tmp_path / name, {"app/main": name}) for name in "12")
    assert await count_reads(tmp_path, [first, base], "app") == 4
    assert await count_reads(tmp_path, [second, base], "app") == 1
    for wanted in ("app", "link", "link/main", "app/*"):
        assert await count_reads(tmp_path, [second, base], wanted) == 0


async def test_digests_follow_what_upper_layers_replace_or_hide(tmp_path: Path) -> None:
    forms = [
        {},
        {"d/x": "1", "d/y": "=d/x"},
        {"d/x": "2"},
        {"d/x": "whiteout"},
        {"d/x/y": "3"},
        {"d/x": "4", "d/-": "opaque"},
        {"d": "->e", "e/x": "5"},
        {"d": "6"},
    ]
    base = layer(tmp_path / "base", {"d/x": "0", "d/z": "0"})
    layers = [layer(tmp_path / str(number), form) for number, form in enumerate(forms)]
    for upper in layers:
        for lower in layers:
            for wanted in (".", "d"):
                await count_reads(tmp_path, [*dict.fromkeys((upper, lower)), base], wanted)
