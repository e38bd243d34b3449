"""Password hashes: Argon2id with the costs that OWASP recommends, off the event loop."""

import asyncio
import unicodedata

from cryptography.exceptions import InvalidKey
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from shoal.common.random_values import random_bytes
from shoal.model.errors import InvalidArgument

MIN_LENGTH = 8
MAX_LENGTH = 1024


class Passwords:
    """Computes one hash at a time, since each takes 19 MB and a core."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()

    async def hash(self, password: str) -> bytes:
        if not MIN_LENGTH <= len(password) <= MAX_LENGTH:
            raise InvalidArgument(
                f"a password must have {MIN_LENGTH} to {MAX_LENGTH} characters",
                field="password",
            )
        async with self._turn:
            return await asyncio.to_thread(_hash, password)

    async def matches(self, password: str, hashed: bytes) -> bool:
        """Verify a password; a missing hash takes as long, to hide which users exist."""
        async with self._turn:
            return await asyncio.to_thread(_matches, password, hashed)


def _encode(password: str) -> bytes:
    """Normalize a password: keyboards encode accented letters in different ways."""
    return unicodedata.normalize("NFKC", password).encode()


def _hash(password: str) -> bytes:
    argon = Argon2id(salt=random_bytes(16), length=32, iterations=2, lanes=1, memory_cost=19456)
    return argon.derive_phc_encoded(_encode(password)).encode()


def _matches(password: str, hashed: bytes) -> bool:
    if not hashed:
        _hash(password)
        return False
    try:
        Argon2id.verify_phc_encoded(_encode(password), hashed.decode())
    except InvalidKey:
        return False
    return True
