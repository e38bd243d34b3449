"""Encryption of backup files, and writing them completely or not at all."""

import base64
from collections.abc import AsyncIterable, AsyncIterator
from pathlib import Path

import pytest

from shoal.common.backup.directory import Directory
from shoal.common.backup.encryption import decrypt, encrypt
from shoal.model.errors import InvalidArgument, Unavailable

WRITTEN_BY_AGE = base64.b64decode(
    "YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IHNjcnlwdCBiZDNyZlVEcFZLdXp1Z0lyN1pWdWRBIDE4ClphZXVLdGlm"
    "Wk84bDh5YUdXRnVMYVRZejFuVU00UzNIRnBKNlhValFld2MKLS0tIHcrbzRSOHRmWjBSUnk1VWZCMzZjdVFlNWkr"
    "dUNuOS9RdjFkK0NRNXN1aFkKM0Md7UYVpkVblA6Km2lVRLYH19r09E2mzIZbQXgn8X9cBUVXMA=="
)
CHUNK = 64 << 10


async def pieces(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 5000):
        yield data[start : start + 5000]


async def joined(chunks: AsyncIterable[bytes]) -> bytes:
    return b"".join([chunk async for chunk in chunks])


async def test_file_written_by_age_can_be_decrypted() -> None:
    assert await joined(decrypt(pieces(WRITTEN_BY_AGE), "pw", "f")) == b"hello"


async def test_decryption_needs_intact_file_and_right_passphrase() -> None:
    plain = b"PASSWORD" * (CHUNK // 4)
    file = await joined(encrypt(pieces(plain), "caf\u00e9"))
    assert b"PASSWORD" not in file
    assert await joined(decrypt(pieces(file), "cafe\u0301", "f")) == plain
    with pytest.raises(InvalidArgument, match="wrong passphrase"):
        await joined(decrypt(pieces(file), "tea", "f"))
    for spoiled, reason in (
        (b"", "is empty"),
        (plain, "not a backup"),
        (file.replace(b"\n", b"\r\n"), "copied as text"),
        (file[: -CHUNK - 16], "incomplete"),
        (file + b"\n", "damaged"),
    ):
        with pytest.raises(InvalidArgument, match=reason):
            await joined(decrypt(pieces(spoiled), "caf\u00e9", "f"))


async def test_interrupted_write_keeps_previous_file(tmp_path: Path) -> None:
    async def broken() -> AsyncIterator[bytes]:
        yield b"half"
        raise Unavailable("lost")

    directory = Directory(tmp_path)
    await directory.write("b", pieces(b"whole"))
    with pytest.raises(Unavailable):
        await directory.write("b", broken())
    assert await directory.names("") == ["b"]
    assert await joined(directory.read("b")) == b"whole"
    assert (tmp_path / "b").stat().st_mode & 0o777 == 0o600
