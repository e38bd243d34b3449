"""The passes of a move make an exact copy, whatever happens between and during them."""

import ctypes
import errno
import io
import mmap
import os
import random
import shutil
import socket
import stat
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.disk.change_times import stamps_mapped_writes
from agent.volumes.moving import messages, program, sender
from agent.volumes.moving.messages import Interrupted, PassFailed, Writer, read_messages
from agent.volumes.moving.partial_copies import APPLIED, FILES, PartialCopies, locked
from agent.volumes.moving.program import list_copy, receive
from agent.volumes.moving.steps import synced_afterwards
from shoal.common.clock import SystemClock
from shoal.common.linux import libc
from shoal.model.errors import Conflict
from tests.small_file_system import small_file_system
from tests.tools import UNSUPPORTED

pytestmark = pytest.mark.root

MB = 1 << 20
_TICK_SECONDS = 0.011  # of the clock that stamps files
ACL = struct.pack("<I", 2) + b"".join(
    struct.pack("<HHi", *entry)
    for entry in ((1, 7, -1), (2, 4, 1234), (4, 5, -1), (16, 5, -1), (32, 0, -1))
)
CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)


class Changes(io.BytesIO):
    """The sender's output, which calls `meanwhile` after each frame."""

    def meanwhile(self) -> None:
        pass

    def flush(self) -> None:
        self.meanwhile()


class Move:
    def __init__(self, volume: Path, copy: Path) -> None:
        self.volume, self.copy, self.boot = volume, copy, 1
        volume.mkdir(exist_ok=True)

    def changes(self, *, is_final: bool = False, meanwhile: Callable[[], None] = list) -> bytes:
        time.sleep(_TICK_SECONDS)
        inventory, changes = io.BytesIO(), Changes()
        changes.meanwhile = meanwhile
        list_copy(self.copy, self.boot, inventory)
        inventory.seek(0)
        one_pass = sender.Sender(str(self.volume), Writer(changes), 1, is_final=is_final)
        one_pass.run(read_messages(inventory))
        return changes.getvalue()

    def apply(self, changes: bytes) -> int:
        receive(self.copy, self.boot, io.BytesIO(changes), lambda _: None)
        return len(changes)

    def advance(self) -> int:
        return self.apply(self.changes())

    def finish(self) -> int:
        """Make the final pass, compare the trees, and return the bytes that it sent."""
        sent = self.apply(self.changes(is_final=True))
        assert described(self.copy / FILES) == described(self.volume)
        return sent


def described(root: Path) -> dict[Path, object]:
    found, first_names = {}, {}
    for path in sorted([root, *paths_in(root)]):
        status, name = path.lstat(), path.relative_to(root)
        if stat.S_ISSOCK(status.st_mode):
            continue
        keys = os.listxattr(path, follow_symlinks=False)
        found[name] = (
            *(status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, status.st_rdev),
            {key: os.getxattr(path, key, follow_symlinks=False) for key in keys},
            first_names.setdefault(status.st_ino, name),
            path.readlink() if path.is_symlink() else None,
            hash(path.read_bytes()) if stat.S_ISREG(status.st_mode) else None,
        )
    return found


def paths_in(root: Path) -> list[Path]:
    return sorted(Path(at, n) for at, folders, files in os.walk(root) for n in folders + files)


def overwrite(path: Path, offset: int, data: bytes) -> None:
    """Write into a file, and keep its modification time."""
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.fixture(autouse=True)
def _files_settle_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sender, "SETTLED_SECONDS", 0.01)


@pytest.fixture
def move(tmp_path: Path) -> Move:
    return Move(tmp_path / "volume", tmp_path / "copy")


def test_all_kinds_of_files_and_attributes_arrive(move: Move, monkeypatch) -> None:
    monkeypatch.chdir(move.volume)
    for name in ("-rf", "new\nline", os.fsdecode(b"\xff\xfe"), "x" * 255, "program", "empty"):
        Path(name).write_bytes(b"" if name == "empty" else os.urandom(100))
    Path("shared/inner").mkdir(parents=True)
    os.link("program", "shared/inner/link")
    os.chown("program", 7, 8)
    Path("program").chmod(0o6755)
    os.setxattr("program", "security.capability", CAPABILITY)
    os.setxattr("-rf", "user.note", b"\0\1")
    os.setxattr("-rf", "security.NTACL", os.urandom(300))
    os.setxattr("-rf", "system.posix_acl_access", ACL)
    os.setxattr("shared", "system.posix_acl_default", ACL)
    Path("outside").symlink_to("/etc")
    os.lchown("outside", 3, 4)
    os.mkfifo("pipe")
    os.mknod("device", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("socket")
    os.chown(".", 999, 999)
    move.volume.chmod(0o2700)
    move.finish()

    os.removexattr("-rf", "user.note")
    Path("empty").rename("shared/without-the-default-acl")
    overwrite(Path("program"), 0, b"patched")
    os.setxattr("program", "security.capability", CAPABILITY)
    move.finish()


def test_final_pass_sends_only_changed_blocks_and_reads_only_changed_files(
    move: Move, monkeypatch
) -> None:
    if not stamps_mapped_writes(descriptor := os.open(move.volume, os.O_RDONLY)):
        pytest.skip(f"{UNSUPPORTED}: the temporary directory is not on ext4, XFS or Btrfs")
    os.close(descriptor)
    for name in ("changed", "unchanged"):
        (move.volume / name).write_bytes(os.urandom(5 * MB))
    move.advance()
    overwrite(move.volume / "changed", 3 * MB, b"the size and the time stay")
    read, segments = [], sender.blocks.read_segments
    monkeypatch.setattr(
        sender.blocks, "read_segments", lambda d, s: read.append(s.st_ino) or segments(d, s)
    )
    assert move.finish() < 70_000
    assert read == [(move.volume / "changed").stat().st_ino]


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_write_to_a_dirty_mapped_page_arrives(tmp_path: Path, is_in_memory: bool) -> None:
    with small_file_system(tmp_path / "memory", 4) as memory:
        move = Move(memory if is_in_memory else tmp_path / "volume", tmp_path / "copy")
        (move.volume / "db").write_bytes(b"-" * 8192)
        with (move.volume / "db").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
            pages[:5] = b"first"
            move.advance()
            pages[:5] = b"later"
        move.finish()


def test_end_of_a_write_that_was_under_way_arrives(move: Move, monkeypatch) -> None:
    """One `write` sets the ctime when it begins, and then extends the file page by page."""
    monkeypatch.setattr(sender, "SETTLED_SECONDS", -60)
    with (move.volume / "log").open("wb") as file, ThreadPoolExecutor() as threads:
        metadata = sender.Sender._metadata

        def begin_write(self, descriptor, status, *rest):
            if stat.S_ISDIR(status.st_mode):  # the file is the next one to be read
                threads.submit(os.writev, file.fileno(), [bytes(MB)] * 48)
                while not os.fstat(file.fileno()).st_size:
                    os.sched_yield()
            return metadata(self, descriptor, status, *rest)

        with monkeypatch.context() as patch:
            patch.setattr(sender.Sender, "_metadata", begin_write)
            move.advance()
    move.finish()


def test_age_of_a_file_is_judged_by_the_clock_when_it_is_read(move: Move, monkeypatch) -> None:
    """After a step back, new files look old to a limit from the start of the pass."""
    monkeypatch.setattr(sender, "SETTLED_SECONDS", 60)
    (move.volume / "file").write_text("new")
    list_copy(move.copy, move.boot, inventory := io.BytesIO())
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: 2**62)
        one_pass = sender.Sender(
            str(move.volume), Writer(changes := io.BytesIO()), 1, is_final=False
        )
    one_pass.run(read_messages(io.BytesIO(inventory.getvalue())))
    sent = read_messages(io.BytesIO(changes.getvalue()))
    assert [m.metadata.stamp for m in sent if isinstance(m, messages.Close)] == [None]


def test_file_that_no_message_can_describe_asks_for_a_whole_copy(
    move: Move, tmp_path: Path
) -> None:
    list_copy(move.copy, move.boot, inventory := io.BytesIO())
    with small_file_system(tmp_path / "memory", 1) as volume:
        (volume / "from-windows").touch()
        os.utime(volume / "from-windows", (0, -11_644_473_600))  # the year 1601
        command = (sys.executable, "-m", program.__name__, "send", volume, "boot")
        sent = subprocess.run(
            command, input=inventory.getvalue(), capture_output=True, check=False
        )
    with pytest.raises(PassFailed):
        move.apply(sent.stdout)


async def test_pass_fails_for_good_if_the_disk_has_lost_a_write(
    move: Move, monkeypatch
) -> None:
    """The kernel reports that once, so another pass would trust the inventory."""

    def fail(_: int) -> int:
        ctypes.set_errno(errno.EIO)
        return -1

    monkeypatch.setattr(libc.LIBC, "syncfs", fail)
    with pytest.raises(PassFailed, match="Input/output error"):
        async with synced_afterwards(move.volume):
            pass


def test_progress_travels_with_the_data_that_fills_the_buffers(move: Move) -> None:
    """A slow link may take minutes for what the sender has written in a moment."""
    (move.volume / "large").write_bytes(os.urandom(8 * MB))
    reports = []
    with pytest.raises(Interrupted):
        receive(move.copy, 1, io.BytesIO(move.changes()[: 5 * MB]), reports.append)
    assert reports[-1] >= 4 * MB


def test_files_of_swapped_directories_arrive(move: Move) -> None:
    for name in "ab":
        (move.volume / name).mkdir()
        (move.volume / name / "file").write_text(name)
    move.advance()
    for old, new in ("ac", "ba", "cb"):
        (move.volume / old).rename(move.volume / new)
    move.finish()


def test_sparse_file_keeps_its_holes_and_its_length(move: Move) -> None:
    image, copy = move.volume / "image", move.copy / FILES / "image"
    image.touch()
    os.truncate(image, 1 << 40)
    for offset in range(0, 4 * MB, MB // 16):
        overwrite(image, (1 << 39) + offset, b"data")
    assert move.advance() < MB
    assert copy.stat().st_size == 1 << 40
    assert copy.stat().st_blocks <= image.stat().st_blocks + 16
    os.truncate(image, 3 * MB)
    move.finish()


@pytest.mark.parametrize("reboots", [False, True])
def test_interrupted_pass_continues_inside_a_file(move: Move, reboots: bool) -> None:
    (move.volume / "large").write_bytes(os.urandom(8 * MB))
    with pytest.raises(Interrupted):
        move.apply(move.changes()[: 7 * MB])
    assert not (move.copy / APPLIED).exists()
    if reboots:  # and loses a write
        overwrite(move.copy / FILES / "large", 0, bytes(100))
        move.boot += 1
    assert move.finish() < 2.1 * MB


def test_changes_for_an_older_inventory_are_refused(move: Move) -> None:
    older = move.changes()
    move.changes()
    with pytest.raises(Conflict, match="another command"):
        move.apply(older)


def test_link_that_replaces_a_directory_during_a_pass_is_not_followed(
    move: Move, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(messages, "_FRAME_BYTES", 1)
    (tmp_path / "host").mkdir()
    (tmp_path / "host/file").write_text("of the host")
    (move.volume / "folder").mkdir()
    frames = iter(range(1000))

    def swap() -> None:
        if next(frames) == 3:  # the volume's directory has been listed
            (move.volume / "folder").rmdir()
            (move.volume / "folder").symlink_to(tmp_path / "host")

    changes = move.changes(meanwhile=swap)
    assert b"MakeDirectory" in changes
    assert b"of the host" not in changes
    move.apply(changes)
    move.finish()


def test_file_may_vanish_during_any_pass_but_the_final_one(move: Move, monkeypatch) -> None:
    monkeypatch.setattr(messages, "_FRAME_BYTES", 1)

    def changes(*, is_final: bool) -> bytes:
        for name in "ab":
            (move.volume / name).write_bytes(os.urandom(10))
        frames = iter(range(1000))
        return move.changes(
            is_final=is_final,
            meanwhile=lambda: (move.volume / "b").unlink() if next(frames) == 3 else None,
        )

    move.apply(changes(is_final=False))
    assert [path.name for path in (move.copy / FILES).iterdir()] == ["a"]
    with pytest.raises(PassFailed, match="/b: No such file"):
        changes(is_final=True)


def test_tree_that_is_deeper_than_a_path_may_be_arrives_and_is_removed(
    move: Move, monkeypatch
) -> None:
    def descend(root: Path, *, creates: bool = False) -> None:
        monkeypatch.chdir(root)
        for _ in range(30):
            if creates:
                Path("d" * 200).mkdir()
            os.chdir("d" * 200)

    descend(move.volume, creates=True)
    Path("file").write_text("deep")
    move.advance()
    descend(move.copy / FILES)
    assert Path("file").read_text() == "deep"
    shutil.rmtree(move.volume / ("d" * 200))
    move.finish()


@pytest.mark.parametrize("path", [(b"..",), (b"link",), (b"link/.",)])
def test_receiver_writes_only_inside_the_copy(move: Move, tmp_path: Path, path) -> None:
    (move.volume / "link").symlink_to(tmp_path)
    move.advance()
    stream = read_messages(io.BytesIO(move.changes()))
    begin = next(message for message in stream if isinstance(message, messages.Begin))
    writer = Writer(changes := io.BytesIO())
    for message in (begin, messages.Enter(path), messages.MakeDirectory(b"escaped")):
        writer.send(message)
    writer.end()
    with pytest.raises(PassFailed):
        move.apply(changes.getvalue())
    assert not list(tmp_path.rglob("escaped"))


def change_something(volume: Path, draw: random.Random) -> None:
    def some_path() -> Path:
        folders = [p for p in paths_in(volume) if p.is_dir() and not p.is_symlink()]
        return draw.choice([volume, *folders]) / draw.choice("abcd")

    def write() -> None:
        if not path.is_symlink():
            path.touch()
            offset = draw.choice((0, 0, 70_000, 2 * MB - 10, 5 * MB))
            data = draw.choice((bytes, draw.randbytes))(draw.choice((1, 5000, 140_000)))
            overwrite(path, offset, data)

    path, other = some_path(), some_path()
    changes = (
        *[write] * 4,
        path.mkdir,
        path.unlink,
        lambda: shutil.rmtree(path),
        lambda: path.rename(other),
        lambda: os.link(path, other, follow_symlinks=False),
        lambda: path.symlink_to("missing"),
        lambda: os.truncate(path, draw.choice((0, 100, 65_536, 2 * MB, 3 * MB))),
        lambda: os.lchown(path, draw.randrange(3), 0),
        lambda: os.setxattr(path, "user.a", draw.randbytes(2)),
    )
    with suppress(OSError):  # the change does not fit this kind of file
        draw.choice(changes)()


@pytest.mark.seeds(5)
def test_random_changes_and_interruptions_leave_an_exact_copy(
    move: Move, seed: int, monkeypatch
) -> None:
    monkeypatch.setattr(messages, "_FRAME_BYTES", 1)
    draw = random.Random(seed)

    def meanwhile() -> None:
        if draw.random() < 0.2:
            change_something(move.volume, draw)

    for _ in range(4):
        for _ in range(3):
            for _ in range(10):
                change_something(move.volume, draw)
            changes = move.changes(meanwhile=meanwhile)
            with suppress(Interrupted):
                move.apply(changes[: draw.randrange(2 * len(changes))])
        move.finish()


async def test_partial_copy_expires_unless_it_is_in_use(tmp_path: Path) -> None:
    copies = PartialCopies(tmp_path)
    for name in ("idle", "busy"):
        (copies.path_of(name) / FILES).mkdir(parents=True)
    await copies.expire(SystemClock())
    assert copies.path_of("idle").exists()
    tomorrow = SimpleNamespace(now=lambda: SystemClock().now() + timedelta(hours=25))
    with locked(copies.path_of("busy")):
        await copies.expire(tomorrow)
    assert [path.name for path in copies.path_of("idle").parent.iterdir()] == ["busy"]


def test_files_that_were_handed_over_serve_as_a_partial_copy_again(tmp_path: Path) -> None:
    copies = PartialCopies(tmp_path / "volumes")
    move = Move(tmp_path / "volume", copies.path_of("data"))
    (move.volume / "large").write_bytes(os.urandom(MB))
    move.finish()
    copies.take("data", (move.copy / APPLIED).read_text(), taken := tmp_path / "taken")
    copies.take_back("data", taken / FILES)
    assert not os.listdir(taken / FILES)
    (move.volume / "new").touch()
    assert move.finish() < 70_000
