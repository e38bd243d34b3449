"""restic's key files: makes them, and tests a passphrase without restic.

https://restic.readthedocs.io/en/stable/100_references.html#keys-encryption-and-mac
"""

import asyncio
import hashlib
import unicodedata
from contextlib import aclosing
from datetime import datetime

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305
from msgspec.structs import replace

from shoal.common.backup.storage import Storage
from shoal.common.random_values import random_bytes

_MOST_KEYS = 20
"""restic tries no more."""
_KEY_BYTES = 64 << 10
_BLOCK = 16
_SCRYPT_BYTES = 256 << 20
_MOST_PASSES = 256
_SALT_BYTES = 64
_PASSWORD_BYTES = 32
_STORED_N, _STORED_R, _STORED_P = 1 << 15, 8, 8
"""32 MiB, the most that restic chooses, and more passes than it chose on an idle server."""


class _KeyFile(msgspec.Struct, frozen=True):
    """`data` is a nonce, the encrypted master key, and its Poly1305-AES tag."""

    n: int = msgspec.field(name="N")
    r: int
    p: int
    salt: bytes
    data: bytes
    kdf: str = "scrypt"


class _StoredKeyFile(_KeyFile, frozen=True, kw_only=True):
    """`restic key list` shows these fields."""

    created: datetime
    username: str = "root"
    hostname: str = "shoal"


class JobKey:
    """A key file for a repository's master key, given as `restic cat masterkey` prints it.

    The password has 256 random bits and cannot be guessed, so the file asks for scrypt's least
    work. It is served during one job, and never stored.
    """

    def __init__(self, master_key: bytes) -> None:
        self.password = new_password()
        key = _KeyFile(n=2, r=1, p=1, salt=random_bytes(_SALT_BYTES), data=b"")
        self.content = msgspec.json.encode(_sealed(key, master_key, self.password))
        self.name = hashlib.sha256(self.content).hexdigest()


def new_password() -> str:
    """Return a password that cannot be guessed."""
    return random_bytes(_PASSWORD_BYTES).hex()


def stored_key(master_key: bytes, passphrase: str, now: datetime) -> bytes:
    """Return a key file for the storage. Blocking.

    restic would choose the cost by timing the machine, and so a low one while it is busy.
    """
    salt = random_bytes(_SALT_BYTES)
    key = _StoredKeyFile(
        n=_STORED_N, r=_STORED_R, p=_STORED_P, salt=salt, data=b"", created=now
    )
    return msgspec.json.encode(_sealed(key, master_key, passphrase))


def _sealed[File: _KeyFile](key: File, master_key: bytes, password: str) -> File:
    derived, nonce = _derive(key, password.encode()), random_bytes(_BLOCK)
    aes = Cipher(algorithms.AES(derived[:32]), modes.CTR(nonce)).encryptor()
    encrypted = aes.update(master_key) + aes.finalize()
    tag = Poly1305.generate_tag(_one_time_key(derived, nonce), encrypted)
    return replace(key, data=nonce + encrypted + tag)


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
        one_time_key = _one_time_key(_derive(key, secret), key.data[:_BLOCK])
        Poly1305.verify_tag(one_time_key, key.data[_BLOCK:-_BLOCK], key.data[-_BLOCK:])
    except msgspec.MsgspecError, ValueError, TypeError, OverflowError, InvalidSignature:
        return False
    return True


def _derive(key: _KeyFile, secret: bytes) -> bytes:
    """Return the key for AES-256, followed by the two halves of the key for Poly1305-AES."""
    return hashlib.scrypt(
        secret, salt=key.salt, n=key.n, r=key.r, p=key.p, maxmem=_SCRYPT_BYTES, dklen=64
    )


def _one_time_key(derived: bytes, nonce: bytes) -> bytes:
    # Poly1305-AES encrypts the nonce as a single block.
    aes = Cipher(algorithms.AES(derived[32:48]), modes.ECB()).encryptor()  # noqa: S305
    return derived[48:] + aes.update(nonce)
