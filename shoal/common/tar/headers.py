"""Writes tar headers in the PAX format. With `tarfile`, they cost more than small files."""

import os
import stat
import struct
import tarfile
import zlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

END_OF_ARCHIVE: Final = bytes(2 * tarfile.BLOCKSIZE)
_TYPES: Final = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}
# Name, numbers, checksum, type, link, magic and owner's names, device numbers and prefix.
_BLOCK: Final = struct.Struct("100s48s8sc100s72s183s")
_CONSTANT_SUM: Final = sum(tarfile.POSIX_MAGIC + b" " * 8)  # the checksum counts as spaces
_ID_LIMIT: Final = 8**7
_NUMBER_LIMIT: Final = 8**11


def entry_header(
    name: str,
    status: os.stat_result,
    link: str = "",
    *,
    has_owner: bool = True,
    records: Mapping[bytes, bytes] | None = None,
) -> bytes:
    """Return the header of anything but a socket.

    `link` is the target of a symlink, or an earlier name of a regular file. Unless it
    `has_owner`, the entry belongs to root. `records` are further PAX records.
    """
    owner = (status.st_uid, status.st_gid) if has_owner else (0, 0)
    facts = (status.st_mode, *owner, status.st_size, status.st_mtime_ns)
    return header(name, facts, link, status.st_rdev, records)


def header(
    name: str,
    facts: tuple[int, int, int, int, int],
    link: str = "",
    device: int = 0,
    records: Mapping[bytes, bytes] | None = None,
) -> bytes:
    """Like `entry_header`; `facts` are mode with file type, uid, gid, size and time in ns."""
    mode, uid, gid, size, time = facts
    kind = _TYPES[stat.S_IFMT(mode)]
    extended = (
        b"".join(map(_record, records, records.values(), strict=True)) if records else b""
    )
    target = device_numbers = b""
    if kind == tarfile.REGTYPE and link:
        kind = tarfile.LNKTYPE
    if kind != tarfile.REGTYPE:
        size = 0
        if kind == tarfile.DIRTYPE and not name.endswith("/"):
            name += "/"
        elif kind in (tarfile.CHRTYPE, tarfile.BLKTYPE):
            device_numbers = b"%07o\0%07o\0" % (os.major(device), os.minor(device))
    if uid >= _ID_LIMIT:
        extended, uid = extended + _record(b"uid", b"%d" % uid), 0
    if gid >= _ID_LIMIT:
        extended, gid = extended + _record(b"gid", b"%d" % gid), 0
    if size >= _NUMBER_LIMIT:
        extended, size = extended + _record(b"size", b"%d" % size), 0
    seconds, fraction = divmod(abs(time), 10**9)
    time_fits = time >= 0 and seconds < _NUMBER_LIMIT
    if fraction or not time_fits:
        extended += _record(b"mtime", b"%b%d.%09d" % (b"-" * (time < 0), seconds, fraction))
    path, path_record = _text(b"path", name)
    extended += path_record
    if link:
        target, link_record = _text(b"linkpath", link)
        extended += link_record
    numbers = (stat.S_IMODE(mode), uid, gid, size, seconds if time_fits else 0)
    block = _block(path, numbers, kind, target, device_numbers)
    return _extension(extended) + block if extended else block


def plain_file_header(name: str, mode: int, uid: int, gid: int, size: int, time: int) -> bytes:
    """Return a regular file's header as `tarfile` does; nothing if it needs PAX records."""
    blocks = header(name, (stat.S_IFREG | stat.S_IMODE(mode), uid, gid, size, time * 10**9))
    return blocks if len(blocks) == tarfile.BLOCKSIZE else b""


def padding(size: int) -> bytes:
    """Return the bytes that follow content of this size."""
    return bytes(-size % tarfile.BLOCKSIZE)


def _text(key: bytes, text: str) -> tuple[bytes, bytes]:
    """Return a field of the header, and the record that it needs, if any."""
    if len(text) <= tarfile.LENGTH_NAME and text.isascii():
        return text.encode(), b""
    field = text.encode("ascii", "replace")[: tarfile.LENGTH_NAME]
    return field, _record(key, os.fsencode(text))


def _extension(records: bytes) -> bytes:
    try:
        records.decode()
    except UnicodeDecodeError:
        records = _record(b"hdrcharset", b"BINARY") + records
    return _extension_block(len(records)) + records + padding(len(records))


@lru_cache(maxsize=256)
def _extension_block(size: int) -> bytes:
    return _block(b"././@PaxHeader", (0, 0, 0, size, 0), tarfile.XHDTYPE, b"", b"")


def _record(key: bytes, value: bytes) -> bytes:
    """A record begins with its length, which counts its own digits."""
    rest = b" %b=%b\n" % (key, value)
    estimate = len(rest) + len(str(len(rest)))
    return b"%d%b" % (len(rest) + len(str(estimate)), rest)


def _block(
    name: bytes, numbers: tuple[int, ...], kind: bytes, link: bytes, device: bytes
) -> bytes:
    """`numbers` are mode, uid, gid, size and time."""
    fields = b"%07o\0%07o\0%07o\0%011o\0%011o\0" % numbers
    # The low half of an Adler-32 is the sum of the bytes, modulo more than these can reach.
    total = zlib.adler32(name + fields + kind + link + device, _CONSTANT_SUM) & 0xFFFF
    checksum = b"%06o\0 " % total
    return _BLOCK.pack(name, fields, checksum, kind, link, tarfile.POSIX_MAGIC, device)
