"""The real unpacker converts valid layers to overlay format and rejects malicious ones."""

import asyncio
import gzip
import io
import os
import stat
import struct
import subprocess
import tarfile
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.images import unpacker
from agent.images.manifest import Descriptor
from agent.images.on_disk import layers
from agent.images.on_disk.blobs import BlobStore
from agent.images.on_disk.damage_reports import DamageReports
from agent.images.on_disk.layers import LayerLimits, LayerStore
from shoal.common.host.damaged_files import DamagedFiles
from shoal.model.errors import InvalidArgument
from tests.unit.agent.images.crafting import entry, folder, packed, sha, tar

pytestmark = pytest.mark.root

LIMITS = LayerLimits(bytes=20_000_000, file=5_000_000, members=200, path=1000)


def blob_of(content: bytes) -> Descriptor:
    return Descriptor(digest=sha(content), size=len(content))


class Bench:
    """A layer store in a directory, with a helper to unpack one layer."""

    def __init__(self, root: Path) -> None:
        self.tmp = root / "tmp"
        self.tmp.mkdir()
        self.blobs = BlobStore(root / "blobs", DamageReports(DamagedFiles(root, root)))
        self.blobs.prepare()
        self.layers = LayerStore(root / "layers", self.tmp, self.blobs, LIMITS)
        self.layers.prepare()

    async def unpack(self, plain: bytes, blob: bytes | None = None, diff: str = "") -> Path:
        content = plain if blob is None else blob
        self.blobs.path(sha(content)).write_bytes(content)
        await self.layers.ensure_unpacked({diff or sha(plain): blob_of(content)})
        return self.layers.path(diff or sha(plain))

    def stored(self, archives: list[bytes]) -> dict[str, Descriptor]:
        for archive in archives:
            self.blobs.path(sha(archive)).write_bytes(archive)
        return {sha(archive): blob_of(archive) for archive in archives}

    def assert_nothing_left(self) -> None:
        assert list(self.tmp.iterdir()) == []
        assert self.layers.diff_ids() == set()


@pytest.fixture
def bench(tmp_path: Path) -> Bench:
    return Bench(tmp_path)


@pytest.mark.parametrize("compressed", [False, True])
async def test_valid_layer_is_unpacked_in_overlay_format(
    bench: Bench, compressed: bool
) -> None:
    plain = tar(
        folder("./"),
        folder("etc", 0o750),
        entry("etc/passwd", b"root", uid=7, gid=8, mode=0o4755, mtime=12345),
        entry("etc/again", type=tarfile.LNKTYPE, linkname="etc/passwd"),
        entry("lib", type=tarfile.SYMTYPE, linkname="/usr/lib"),
        entry("etc/up", type=tarfile.SYMTYPE, linkname="../lib"),
        entry("etc/over", type=tarfile.SYMTYPE, linkname="../../../lib"),
        entry("missing/parent/file", b"x"),
        entry("/absolute/inside", b"in"),
        entry("etc/../var/./lib/back", b"back"),
        entry("pipe", type=tarfile.FIFOTYPE),
        entry("etc/.wh.gone"),
        folder("var"),
        entry("var/.wh..wh..opq"),
        entry(".wh..wh.plnk"),
    )
    path = await bench.unpack(plain, gzip.compress(plain) if compressed else None)
    found = (path / "etc/passwd").stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o7777) == (7, 8, 0o4755)
    assert found.st_mtime == 12345
    assert (path / "etc/again").stat().st_ino == found.st_ino
    assert (path / "lib").readlink() == Path("/usr/lib")
    assert (path / "var/lib/back").read_bytes() == b"back"
    assert (path / "etc/over").readlink() == Path("../../../lib")
    assert (path / "absolute/inside").read_bytes() == b"in"
    assert (path / "etc").stat().st_mode & 0o7777 == 0o750
    gone = (path / "etc/gone").lstat()
    assert stat.S_ISCHR(gone.st_mode)
    assert gone.st_rdev == 0
    assert os.getxattr(path / "var", "trusted.overlay.opaque") == b"y"
    assert not (path / ".wh..wh.plnk").exists()
    assert bench.layers.size(sha(plain)) == 4 + 1 + 2 + 4
    assert list(bench.tmp.iterdir()) == []


async def test_zstd_layer_is_unpacked(bench: Bench) -> None:
    plain = tar(entry("f", b"x" * 300_000))
    path = await bench.unpack(plain, packed(plain))
    assert (path / "f").read_bytes() == b"x" * 300_000
    with pytest.raises(InvalidArgument, match="has diff id"):
        await bench.unpack(plain, packed(plain), diff=sha(b"other"))


async def test_device_nodes_are_kept(bench: Bench) -> None:
    plain = tar(
        entry("console", type=tarfile.CHRTYPE, devmajor=5, devminor=1, mode=0o600, gid=5),
        entry("sda", type=tarfile.BLKTYPE, devmajor=8, devminor=0, mode=0o660),
    )
    path = await bench.unpack(plain)
    console, disk = (path / "console").lstat(), (path / "sda").lstat()
    assert (stat.S_ISCHR(console.st_mode), stat.S_ISBLK(disk.st_mode)) == (True, True)
    assert (console.st_rdev, disk.st_rdev) == (os.makedev(5, 1), os.makedev(8, 0))
    assert (console.st_mode & 0o777, console.st_gid) == (0o600, 5)
    assert path.parent.stat().st_mode & 0o077 == 0  # inaccessible to other users of the host


async def test_later_members_replace_earlier_ones(bench: Bench) -> None:
    plain = tar(
        entry("a", b"1"),
        entry("a", b"22"),
        folder("d"),
        entry("d/x", b""),
        entry("d", b"now a file"),
        entry(".wh.w"),
        folder("w"),
    )
    path = await bench.unpack(plain)
    assert (path / "a").read_bytes() == b"22"
    assert (path / "d").read_bytes() == b"now a file"
    assert os.getxattr(path / "w", "trusted.overlay.opaque") == b"y"


@pytest.mark.parametrize("prefix", ["user.overlay.", "trusted.overlay.", "trusted."])
async def test_xattrs_of_the_builders_storage_are_dropped(bench: Bench, prefix: str) -> None:
    """Older Buildah left overlay's attributes in its layers (moby/moby#47962)."""
    left = {f"SCHILY.xattr.{prefix}{name}": "y" for name in ("impure", "origin", "opaque")}
    path = await bench.unpack(
        tar(
            entry("etc", type=tarfile.DIRTYPE, pax_headers=left),
            entry("etc/hosts", b"kept", pax_headers=left),
        )
    )
    assert (path / "etc/hosts").read_bytes() == b"kept"
    assert os.listxattr(path / "etc") == os.listxattr(path / "etc/hosts") == []


async def test_capability_and_user_xattrs_are_kept_and_selinux_dropped(bench: Bench) -> None:
    capability = struct.pack("<IIIII", 0x02000001, 1 << 10, 0, 0, 0)
    text = capability.decode("utf-8", "surrogateescape")
    names = {
        "SCHILY.xattr.security.capability": text,
        "SCHILY.xattr.user.note": "kept",
        "SCHILY.xattr.security.selinux": "label",
    }
    path = await bench.unpack(tar(entry("f", b"x", pax_headers=names))) / "f"
    assert os.getxattr(path, "security.capability") == capability
    assert set(os.listxattr(path)) == {"security.capability", "user.note"}


@pytest.mark.parametrize("way", ["usr/lib", "/usr/lib", "../../usr/lib", "a/../usr/./lib"])
async def test_member_below_symlink_stays_in_layer(bench: Bench, way: str) -> None:
    plain = tar(
        folder("usr", 0o700),
        entry("lib", type=tarfile.SYMTYPE, linkname=way),
        entry("lib/deep/f", b"x"),
        entry("lib/.wh.gone"),
        entry("again", type=tarfile.LNKTYPE, linkname="lib/deep/f"),
        folder("usr/lib/deep", 0o711),
    )
    path = await bench.unpack(plain)
    assert (path / "lib").readlink() == Path(way)
    assert (path / "usr/lib/deep/f").read_bytes() == b"x"
    assert (path / "again").samefile(path / "usr/lib/deep/f")
    assert stat.S_ISCHR((path / "usr/lib/gone").lstat().st_mode)
    assert stat.S_IMODE((path / "usr/lib/deep").stat().st_mode) == 0o711
    assert stat.S_IMODE((path / "usr").stat().st_mode) == 0o700


async def test_write_through_symlink_cannot_escape_layer(bench: Bench) -> None:
    out = entry("out", type=tarfile.SYMTYPE, linkname="../" * 20 + str(bench.tmp)[1:])
    path = await bench.unpack(tar(out, entry("out/evil", b"x")))
    assert (path / str(bench.tmp)[1:] / "evil").read_bytes() == b"x"
    assert list(bench.tmp.iterdir()) == []


def _long_name(count: int) -> str:
    return "/".join(["d"] * count)


HOSTILE = {
    "path traversal": ([entry("../../etc/evil", b"x")], "climbs out"),
    "traversal within": ([entry("a/../../evil", b"x")], "climbs out"),
    "links in a circle": (
        [
            entry("a", type=tarfile.SYMTYPE, linkname="b"),
            entry("b", type=tarfile.SYMTYPE, linkname="a"),
            entry("a/f", b"x"),
        ],
        "more than 40 links",
    ),
    "hard link out": (
        [entry("out", type=tarfile.LNKTYPE, linkname="../../etc/passwd")],
        "climbs out",
    ),
    "hard link to the host": (
        [entry("out", type=tarfile.LNKTYPE, linkname="/etc/passwd")],
        "no file of this layer",
    ),
    "hard link through a link": (
        [
            entry("e", type=tarfile.SYMTYPE, linkname="/etc"),
            entry("out", type=tarfile.LNKTYPE, linkname="e/passwd"),
        ],
        "no file of this layer",
    ),
    "overlay whiteout as a device": (
        [entry("w", type=tarfile.CHRTYPE, devmajor=0, devminor=0)],
        "is a device node",
    ),
    "whiteout of the parent": ([entry("a/.wh...", b"")], "whiteout names nothing"),
    "whiteout of nothing": ([entry("a/.wh.", b"")], "whiteout names nothing"),
    "trusted attribute": (
        [entry("f", b"", pax_headers={"SCHILY.xattr.trusted.overlay.redirect": "/x"})],
        "sets the attribute",
    ),
    "huge file": ([entry("f", b"\0" * 5_000_001)], "larger than 5000000 bytes"),
    "too many members": ([entry(f"f{n}", b"") for n in range(201)], "more than 200 members"),
    "long path": ([entry("x" * 1001, b"")], "longer than 1000 bytes"),
    "long name": ([entry("x" * 300, b"")], "cannot be placed"),
    "deep path": ([entry(_long_name(201), b"")], "deeper than 200"),
    "time out of range": ([entry("f", b"", pax_headers={"mtime": "1e300"})], ""),
}


@pytest.mark.parametrize("name", list(HOSTILE))
async def test_hostile_members_are_refused(bench: Bench, name: str) -> None:
    members, sentence = HOSTILE[name]
    with pytest.raises(InvalidArgument) as refused:
        await bench.unpack(tar(*members))
    assert sentence in str(refused.value)
    bench.assert_nothing_left()


def _sparse_bomb() -> bytes:
    """Return a one-block archive with a huge GNU sparse file."""
    member = tarfile.TarInfo("bomb")
    member.type = tarfile.GNUTYPE_SPARSE
    header = bytearray(member.tobuf(tarfile.GNU_FORMAT))
    header[483:495] = b"%011o " % (1 << 32)
    header[148:156] = b"        "
    header[148:156] = b"%06o\0 " % sum(header)
    return bytes(header) + bytes(1024)


def _claiming(size: int, kind: bytes) -> bytes:
    member = tarfile.TarInfo("f")
    member.size = size
    member.type = kind
    return member.tobuf(tarfile.PAX_FORMAT) + bytes(512)


STREAMS = {
    "endless zeros in gzip": (gzip.compress(bytes(30_000_000)), "more than 20000000 bytes"),
    "truncated gzip": (gzip.compress(tar(entry("f", b"x" * 9000)))[:-9], "ends early"),
    "rubbish after gzip": (gzip.compress(tar(entry("f"))) + b"rubbish", "is broken"),
    "no archive": (b"this is no tar archive" * 100, ""),
    "data after the end": (tar(entry("f")) + b"x" * 512, "after the end"),
    "broken header": (tar(entry("f"))[:512] + b"\1" * 512 + bytes(1024), "broken header"),
    "file cut short": (_claiming(4000, tarfile.REGTYPE), ""),
    "huge extended header": (_claiming(1 << 30, tarfile.XHDTYPE), "header of 1073741824"),
    "huge long name": (_claiming(1 << 30, tarfile.GNUTYPE_LONGNAME), "header of 1073741824"),
    "sparse bomb": (_sparse_bomb(), "larger than"),
    "zstd": (b"\x28\xb5\x2f\xfd" + bytes(100), "zstd stream is broken"),
}


@pytest.mark.parametrize("name", list(STREAMS))
async def test_hostile_streams_are_refused(bench: Bench, name: str) -> None:
    content, sentence = STREAMS[name]
    with pytest.raises(InvalidArgument) as refused:
        await bench.unpack(content)
    assert sentence in str(refused.value)
    bench.assert_nothing_left()


async def test_wrong_digests_are_refused(bench: Bench) -> None:
    plain = tar(entry("f", b"x"))
    with pytest.raises(InvalidArgument, match="configuration says"):
        await bench.unpack(plain, diff=sha(b"other"))
    bench.blobs.path(sha(b"announced")).write_bytes(plain)
    with pytest.raises(InvalidArgument, match="has diff id"):  # corrupted on disk
        await bench.layers.ensure_unpacked({sha(b"announced"): blob_of(b"announced")})
    bench.assert_nothing_left()


async def test_concurrent_unpacks_share_one_layer(bench: Bench) -> None:
    plain = tar(entry("f", b"x"))
    async with asyncio.TaskGroup() as group:
        for _ in range(4):
            group.create_task(bench.unpack(plain))
    assert bench.layers.diff_ids() == {sha(plain)}
    assert list(bench.tmp.iterdir()) == []


async def test_layers_of_an_image_share_one_program_and_one_sync(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts, syncs = Mock(wraps=unpacker.child_process), Mock()
    monkeypatch.setattr(unpacker, "child_process", starts)
    monkeypatch.setattr(layers, "sync_file_system", syncs)
    archives = [tar(entry(f"file-{number}", b"x")) for number in range(20)]
    await bench.layers.ensure_unpacked(bench.stored(archives))
    assert (starts.call_count, syncs.call_count) == (1, 1)
    for number, archive in enumerate(archives):
        assert os.listdir(bench.layers.path(sha(archive))) == [f"file-{number}"]


async def test_images_with_the_same_layers_in_another_order_are_unpacked(bench: Bench) -> None:
    archives = [tar(entry(f"file-{number}")) for number in range(4)]
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        for some in (archives[1:2], archives, archives[::-1]):
            group.create_task(bench.layers.ensure_unpacked(bench.stored(some)))
    assert bench.layers.diff_ids() == set(map(sha, archives))


async def test_refused_layer_stops_the_others(bench: Bench) -> None:
    large = tar(*(entry(f"file-{number}", b"x" * 50_000) for number in range(200)))
    with pytest.raises(InvalidArgument, match="climbs out"):
        await bench.layers.ensure_unpacked(bench.stored([large, tar(entry("../up"))]))
    bench.assert_nothing_left()


async def test_gnu_tar_sparse_file_is_unpacked(bench: Bench, tmp_path: Path) -> None:
    source = tmp_path / "source"
    source.mkdir()
    with (source / "holes").open("wb") as file:
        file.seek(1_000_000)
        file.write(b"end")
    command = ("tar", "--sparse", "-C", str(source), "-c", ".")
    child = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    plain, _ = await child.communicate()
    path = await bench.unpack(plain)
    assert (path / "holes").read_bytes() == bytes(1_000_000) + b"end"
    assert io.BytesIO(plain).getbuffer().nbytes < 100_000


async def test_a_layer_is_deleted_on_a_full_disk(tmp_path: Path) -> None:
    run = partial(subprocess.run, check=True)
    run(["mount", "-t", "tmpfs", "-o", "nr_inodes=20", "none", tmp_path])
    try:
        bench, plain = Bench(tmp_path), tar(entry("file", b"x"))
        await bench.unpack(plain)
        for number in range(os.statvfs(tmp_path).f_ffree):
            (tmp_path / str(number)).touch()
        bench.layers.delete(sha(plain))
        bench.assert_nothing_left()
    finally:
        run(["umount", tmp_path])
