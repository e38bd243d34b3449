"""Tests a passphrase against the keys of a restic repository, on a machine without restic."""

import asyncio
import hashlib
import unicodedata
from contextlib import aclosing

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from shoal.common.backup.storage import Storage

_MOST_KEYS = 20
"""restic tries no more."""
_KEY_BYTES = 64 << 10
_BLOCK = 16
_SCRYPT_BYTES = 256 << 20
_MOST_PASSES = 256


class _KeyFile(msgspec.Struct, frozen=True):
    """`data` is a nonce, the encrypted master key, and its Poly1305-AES tag."""

    n: int = msgspec.field(name="N")
    r: int
    p: int
    salt: bytes
    data: bytes


async def opens_repository(storage: Storage, folder: str, passphrase: str) -> bool:
    for name in sorted(await storage.sizes(f"{folder}/keys/"))[:_MOST_KEYS]:
        async with aclosing(storage.read(name, 0, _KEY_BYTES)) as chunks:
            content = b"".join([chunk async for chunk in chunks])
        if await asyncio.to_thread(_opens_key, content, passphrase):
            return True
    return False


def _opens_key(content: bytes, passphrase: str) -> bool:
    """A damaged key is opened by no passphrase."""
    secret = unicodedata.normalize("NFC", passphrase).encode()
    try:
        key = msgspec.json.decode(content, type=_KeyFile)
        if key.p > _MOST_PASSES:
            return False
        derived = hashlib.scrypt(
            secret, salt=key.salt, n=key.n, r=key.r, p=key.p, maxmem=_SCRYPT_BYTES, dklen=64
        )
        # Poly1305-AES encrypts the nonce as a single block.
        aes = Cipher(algorithms.AES(derived[32:48]), modes.ECB()).encryptor()  # noqa: S305
        one_time_key = derived[48:] + aes.update(key.data[:_BLOCK])
        Poly1305.verify_tag(one_time_key, key.data[_BLOCK:-_BLOCK], key.data[-_BLOCK:])
    except (msgspec.MsgspecError, ValueError, TypeError, OverflowError, InvalidSignature):
        return False
    return True
