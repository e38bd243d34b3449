"""Batching preserves file lists and other messages, however bytes are split."""

import random
from collections import defaultdict

import pytest

from agent.build.buildkit.list_batching import ListBatcher
from proto.buildkit import filesync_pb2

PATHS = [f"{number}{'x' * 200}" for number in range(200)]


def frame(stream: int, payload: bytes, kind: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, 0)) + stream.to_bytes(4) + payload


def message(content: bytes) -> bytes:
    return len(content).to_bytes(5) + content


def entry(path: str) -> bytes:
    return message(filesync_pb2.Packet(stat=filesync_pb2.Stat(path=path)).SerializeToString())


def streams_of(data: bytes) -> dict[int, bytes]:
    found: dict[int, bytes] = defaultdict(bytes)
    while data:
        size = int.from_bytes(data[:3])
        assert size <= 1 << 14
        found[int.from_bytes(data[5:9])] += data[9 : 9 + size]
        data = data[9 + size :]
    return found


def batches_of(data: bytes) -> list[list[str]]:
    found = []
    while data:
        end = 5 + int.from_bytes(data[:5])
        found.append(
            [stat.path for stat in filesync_pb2.StatBatch.FromString(data[5:end]).stat]
        )
        data = data[end:]
    return found


def test_file_list_is_batched_into_few_messages() -> None:
    sent = frame(1, b"", kind=1) + b"".join(frame(1, entry(path)) for path in PATHS)
    assert len(batches_of(streams_of(ListBatcher().feed(sent))[1])) == 3


@pytest.mark.seeds(20)
def test_interleaved_lists_survive_split_frames(seed: int) -> None:
    chance, listed = random.Random(seed), defaultdict[int, list[str]](list)
    sent = frame(1, b"", kind=1) + frame(3, b"", kind=1)
    for path in PATHS:
        stream, data = chance.choice((1, 1, 1, 3)), entry(path)
        listed[stream].append(path)
        cut = chance.choice((0,) * 20 + (1, 5, 6, 100))
        sent += b"".join(frame(stream, part) for part in (data[:cut], data[cut:]) if part)
    sent += frame(1, message(b"")) + frame(3, message(b""))
    batcher, step = ListBatcher(), chance.choice((7, 1000, 30_000))
    passed = b"".join(batcher.feed(sent[at : at + step]) for at in range(0, len(sent), step))
    for stream, paths in listed.items():
        data = streams_of(passed)[stream]
        assert len(data) == len(streams_of(sent)[stream])
        *batches, end = batches_of(data)
        assert ([path for batch in batches for path in batch], end) == (paths, [])


@pytest.mark.parametrize("field", [b"\x0a", b"\x12"])
def test_file_content_resembling_a_list_is_unchanged(field: bytes) -> None:
    start = message(field + entry("a") * 2)[:6]
    sent = frame(1, b"", kind=1) + frame(1, start) + frame(1, entry("a")) * 2
    assert ListBatcher().feed(sent) == sent
