"""The commit index in etcd's write-ahead log."""

from pathlib import Path

import pytest

from shoal.common.host.programs.raft_log_file import read_commit


def frame(kind: int, data: bytes) -> bytes:
    record = bytes([0x08, kind, 0x10, 0x7F, 0x1A, len(data)]) + data
    padding = -len(record) % 8
    head = len(record).to_bytes(7, "little") + bytes([0x80 | padding if padding else 0])
    return head + record + bytes(padding)


def state(commit: bytes) -> bytes:
    return frame(3, b"\x08\x02\x10\x01\x18" + commit)


@pytest.mark.parametrize(
    "tail", [b"", bytes(64), state(b"\xff\x7f")[:-9], state(b"\xff"), b"\xff" * 9]
)
def test_last_complete_state_of_the_last_file_counts(tmp_path: Path, tail: bytes) -> None:
    assert read_commit(str(tmp_path)) == (0, None)
    (logs := tmp_path / "etcd/data/member/wal").mkdir(parents=True)
    (logs / "0-0.wal").write_bytes(state(b"\x01"))
    uncommitted = frame(2, b"\x08\x00\x10\x02\x18\xff\x7f")
    (logs / "1-5.wal").write_bytes(state(b"\x05") + state(b"\xac\x02") + uncommitted + tail)
    assert read_commit(str(tmp_path))[0] == 300
