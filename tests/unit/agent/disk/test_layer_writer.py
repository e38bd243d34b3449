"""The gzip of new layers: valid, reproducible, and cheap for data that does not shrink."""

import gzip
import os
import random
import subprocess
import zlib
from pathlib import Path

import pytest

from agent.disk import layer_writer
from agent.disk.layer_writer import LayerWriter
from tests.unit.agent.images.crafting import sha

TEXT = "\n".join(map(str, range(1_000_000, 1_200_000))).encode()
NOISE = random.Random(1).randbytes(1 << 20)
MIXED = TEXT + bytes(400_000) + NOISE + TEXT[:1000] + bytes(300_000)


def written(file: Path, data: bytes, size: int = 1 << 30, *, is_compressed=True) -> bytes:
    with file.open("wb") as target:
        writer = LayerWriter(target.fileno(), is_compressed=is_compressed)
        for at in range(0, len(data), size):
            writer.write(data[at : at + size])
        writer.finish()
    assert (writer.diff_id, writer.blob) == (sha(data), sha(file.read_bytes()))
    return file.read_bytes()


@pytest.mark.parametrize(
    "data", [b"", b"x", NOISE, NOISE + b"x", MIXED], ids=lambda data: str(len(data))
)
def test_blob_is_one_gzip_member(tmp_path: Path, data: bytes) -> None:
    blob = written(tmp_path / "blob", data)
    assert zlib.decompress(blob, wbits=31) == data
    assert subprocess.check_output(["gzip", "-d"], input=blob) == data


def test_blob_depends_on_neither_threads_nor_write_sizes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = set()
    for cores, size in ((1, 1 << 30), (8, 4099)):
        monkeypatch.setattr(os, "sched_getaffinity", lambda _, cores=cores: range(cores))
        blobs.add(written(tmp_path / "blob", MIXED, size))
    [blob] = blobs
    assert blob[3:8] == bytes(5)  # no name and no time
    assert len(blob) < 1.1 * len(gzip.compress(MIXED, 6))


def test_noise_and_zeros_are_not_given_to_zlib(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    compressed, deflate = [], layer_writer._deflate

    def counted(data: bytes, level: int) -> bytes:
        compressed.append(len(data) if level else 0)
        return deflate(data, level)

    monkeypatch.setattr(layer_writer, "_deflate", counted)
    blob = written(tmp_path / "blob", 4 * NOISE + bytes(16 << 20))
    assert sum(compressed) < 400_000  # the zeros once, and the pieces at their two ends
    assert len(blob) < 1.01 * 4 * len(NOISE)


def test_plain_blob_has_holes_for_zeros(tmp_path: Path) -> None:
    data = b"x" + bytes(4 << 20)
    assert written(tmp_path / "blob", data, is_compressed=False) == data
    assert (tmp_path / "blob").stat().st_blocks * 512 < 1 << 19


@pytest.mark.parametrize("added", [512, 100 * 512])
def test_longer_file_leaves_the_rest_of_the_blob_for_backups_to_deduplicate(
    tmp_path: Path, added: int
) -> None:
    rest = random.Random(2).randbytes(4 << 20).hex().encode()
    before = written(tmp_path / "blob", rest)
    after = written(tmp_path / "blob", TEXT[:added] + rest)
    is_kept = before[len(before) // 2 : -8] in after
    assert is_kept
