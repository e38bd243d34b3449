"""Holes are skipped and kept, and no byte of data is."""

import errno
import os
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from shoal.common.sparse_files import (
    SparseWriter,
    data_offsets,
    data_ranges,
    read_chunks,
    same_content,
    without_zeros,
    write_all,
)

MIB = 1 << 20


@pytest.fixture
def new_file(tmp_path: Path) -> Iterator[Callable[..., int]]:
    """Makes a file of a size, with a byte at each of some offsets."""

    names = count()

    def make(size: int = 0, *offsets: int) -> int:
        file = os.open(tmp_path / str(next(names)), os.O_RDWR | os.O_CREAT)
        files.callback(os.close, file)
        os.ftruncate(file, size)
        for offset in offsets:
            os.pwrite(file, b"x", offset)
        return file

    with ExitStack() as files:
        yield make


def test_holes_at_the_start_middle_and_end_are_skipped(new_file) -> None:
    file, other = new_file(9 * MIB, MIB + 70_000, 5 * MIB), new_file(9 * MIB, 3 * MIB)
    assert [start // MIB for start, _ in data_ranges(file, 0, 9 * MIB)] == [1, 5]
    assert list(data_ranges(file, 2 * MIB, 5 * MIB + 1)) == [(5 * MIB, 5 * MIB + 1)]
    assert list(data_offsets((file, other), 9 * MIB, MIB)) == [MIB, 3 * MIB, 5 * MIB]


@pytest.mark.parametrize("size", [0, 20 * MIB])
def test_search_for_data_ends_if_the_file_shrinks_or_grows(new_file, size: int) -> None:
    file = new_file(2 * MIB, 0)
    ranges, offsets = data_ranges(file, 0, 2 * MIB), data_offsets((file,), 2 * MIB, MIB)
    assert next(ranges)[0] == next(offsets) == 0
    os.ftruncate(file, size)
    os.pwrite(file, b"x", size)
    assert list(ranges) == list(offsets) == []


def fail_seeks(monkeypatch, number: int) -> None:
    def fail(*_) -> int:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "lseek", fail)


def test_file_system_that_cannot_seek_holes_has_only_data(new_file, monkeypatch) -> None:
    file = new_file(2 * MIB)
    fail_seeks(monkeypatch, errno.EINVAL)
    assert list(data_ranges(file, 5, 2 * MIB)) == [(5, 2 * MIB)]
    assert list(data_offsets((file,), 2 * MIB, MIB)) == [0, MIB]


def test_disk_error_is_not_taken_for_a_hole(new_file, monkeypatch) -> None:
    file = new_file(MIB, 0)
    fail_seeks(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        list(data_ranges(file, 0, MIB))


def test_comparison_goes_by_bytes_and_not_by_holes(new_file) -> None:
    sparse, filled = new_file(MIB, 9), new_file()
    write_all(filled, os.pread(sparse, MIB, 0), 0)
    assert same_content(sparse, filled, bool)
    assert not same_content(sparse, filled, lambda: True)
    assert not same_content(sparse, new_file(MIB, 9, MIB - 1), bool)
    assert not same_content(sparse, new_file(MIB + 1, 9), bool)
    assert not same_content(sparse, filled, lambda: os.ftruncate(filled, 2 * MIB))


def test_pieces_have_all_data_and_no_block_of_zeros() -> None:
    chance = random.Random(1)
    for _ in range(3000):
        data = bytes(chance.choices((0, 1), (4, 1), k=chance.randrange(20)))
        offset = chance.randrange(9)
        wanted, rebuilt, blocks = bytes(offset) + data, bytearray(offset + len(data)), set()
        for at, piece in without_zeros(data, offset, 4):
            rebuilt[at : at + len(piece)] = piece
            blocks.update(place // 4 for place in range(at, at + len(piece)))
        assert rebuilt == wanted
        assert blocks == {place // 4 for place, byte in enumerate(wanted) if byte}


@pytest.mark.parametrize("end", [b"", b"end"])
def test_writer_leaves_holes_and_sets_the_length(new_file, end: bytes) -> None:
    content = b"start" + bytes(MIB) + end
    writer = SparseWriter(file := new_file(), 4096)
    for start in range(0, len(content), 10_001):
        writer.write(content[start : start + 10_001])
    writer.finish()
    assert os.pread(file, 2 * MIB, 0) == content
    assert os.fstat(file).st_blocks * 512 < MIB // 4


def test_short_reads_and_writes_are_continued(new_file, monkeypatch) -> None:
    file, read, write = new_file(), os.pread, os.pwrite
    monkeypatch.setattr(os, "pread", lambda file, length, at: read(file, min(length, 2), at))
    monkeypatch.setattr(os, "pwrite", lambda file, data, at: write(file, data[:2], at))
    assert write_all(file, b"content", 1) == 8
    assert list(read_chunks(file, 100, 100, skips_holes=False)) == [(0, b"\0content")]
