"""Encrypts a stream with a passphrase, in the format of age (age-encryption.org/v1).

`age --decrypt` can therefore open any backup without Shoal. Each chunk is authenticated with
its position and a last-chunk flag, so a modified or truncated file is detected.
"""

import asyncio
import base64
import hashlib
import hmac
import re
import unicodedata
from collections.abc import AsyncIterable, AsyncIterator

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from shoal.common.backup.chunks import ChunkReader
from shoal.common.random_values import random_bytes
from shoal.model.errors import InvalidArgument

_VERSION = b"age-encryption.org/v1"
_HEADER = re.compile(
    rb"(?P<signed>[^\n]+\n-> scrypt (?P<salt>[A-Za-z0-9+/]{22}) (?P<cost>1\d|20)\n"
    rb"(?P<key>[A-Za-z0-9+/]{43})\n---) (?P<mac>[A-Za-z0-9+/]{43})\n"
)
_HEADER_BYTES = 150
_COST = 16
"""scrypt briefly uses 2 ** 16 KiB, which a small manager can afford."""
_CHUNK_BYTES = 64 << 10
_TAG_BYTES = _KEY_BYTES = 16


async def encrypt(plain: AsyncIterable[bytes], passphrase: str) -> AsyncIterator[bytes]:
    file_key, salt, nonce = (random_bytes(_KEY_BYTES) for _ in range(3))
    wrapper = await asyncio.to_thread(_passphrase_cipher, passphrase, salt, _COST)
    wrapped = _encode(wrapper.encrypt(bytes(12), file_key, None))
    signed = b"%s\n-> scrypt %s %d\n%s\n---" % (_VERSION, _encode(salt), _COST, wrapped)
    yield b"%s %s\n%s" % (signed, _mac(file_key, signed), nonce)
    cipher = ChaCha20Poly1305(_derive(file_key, nonce, b"payload"))
    async for position, chunk in _numbered(ChunkReader(plain), _CHUNK_BYTES):
        yield cipher.encrypt(position, chunk, None)


async def decrypt(
    file: AsyncIterable[bytes], passphrase: str, name: str
) -> AsyncIterator[bytes]:
    """Yield the decrypted content of file `name`, or raise InvalidArgument."""
    reader = ChunkReader(file)
    file_key = await _file_key(await reader.read(_HEADER_BYTES), passphrase, name)
    cipher = ChaCha20Poly1305(_derive(file_key, await reader.read(_KEY_BYTES), b"payload"))
    async for position, chunk in _numbered(reader, _CHUNK_BYTES + _TAG_BYTES):
        try:
            yield cipher.decrypt(position, chunk, None)
        except InvalidTag as error:
            raise InvalidArgument(f"{name} is damaged or incomplete") from error


async def opens_file(file: AsyncIterable[bytes], passphrase: str, name: str = "") -> bool:
    """Whether a passphrase fits a file. Given its `name`, raise if the header is damaged."""
    try:
        await _file_key(await ChunkReader(file).read(_HEADER_BYTES), passphrase, name)
    except InvalidArgument as error:
        if name and not isinstance(error.__cause__, InvalidTag):
            raise
        return False
    return True


async def _file_key(head: bytes, passphrase: str, name: str) -> bytes:
    if not head.startswith(_VERSION):
        raise InvalidArgument(f"{name} is {'not a backup of Shoal' if head else 'empty'}")
    if len(head) < _HEADER_BYTES:
        raise InvalidArgument(f"{name} is damaged or incomplete")
    damaged = InvalidArgument(f"{name} has a damaged header: was it copied as text?")
    header = _HEADER.fullmatch(head)
    if header is None:
        raise damaged
    salt, wrapped = (base64.b64decode(header[part] + b"==") for part in ("salt", "key"))
    wrapper = await asyncio.to_thread(_passphrase_cipher, passphrase, salt, int(header["cost"]))
    try:
        file_key = wrapper.decrypt(bytes(12), wrapped, None)
    except InvalidTag as error:
        raise InvalidArgument(f"wrong passphrase for {name}") from error
    if not hmac.compare_digest(_mac(file_key, header["signed"]), header["mac"]):
        raise damaged
    return file_key


async def _numbered(reader: ChunkReader, size: int) -> AsyncIterator[tuple[bytes, bytes]]:
    """Yield (nonce, chunk) pairs, at least one."""
    number, chunk = 0, await reader.read(size)
    while following := await reader.read(size):
        yield number.to_bytes(11) + b"\0", chunk
        number, chunk = number + 1, following
    yield number.to_bytes(11) + b"\1", chunk


def _passphrase_cipher(passphrase: str, salt: bytes, cost: int) -> ChaCha20Poly1305:
    # Keyboards differ in whether they produce composed or decomposed accents.
    secret = unicodedata.normalize("NFC", passphrase).encode()
    salt = _VERSION + b"/scrypt" + salt
    return ChaCha20Poly1305(
        hashlib.scrypt(secret, salt=salt, n=1 << cost, r=8, p=1, maxmem=1100 << cost, dklen=32)
    )


def _mac(file_key: bytes, signed: bytes) -> bytes:
    return _encode(hmac.digest(_derive(file_key, b"", b"header"), signed, "sha256"))


def _derive(file_key: bytes, salt: bytes, purpose: bytes) -> bytes:
    return HKDF(SHA256(), 32, salt, purpose).derive(file_key)


def _encode(data: bytes) -> bytes:
    return base64.b64encode(data).rstrip(b"=")
