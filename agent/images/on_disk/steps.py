"""Runs long blocking reads in short steps, so they can be cancelled and hold no thread."""

import asyncio
import hashlib
import os
from collections.abc import Generator
from contextlib import closing

from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import monotonic

type Steps[T] = Generator[None, None, T]
"""Blocking work that yields wherever it can be interrupted, and returns a `T`."""

_THREAD_SECONDS = 0.1
_CHUNK = 1 << 20


async def run_steps[T](steps: Steps[T]) -> T:
    """Run the steps in threads, and return their result."""
    results: list[T] = []

    def advance() -> None:
        until = monotonic() + _THREAD_SECONDS
        try:
            while monotonic() < until:
                next(steps)
        except StopIteration as end:
            results.append(end.value)

    with closing(steps):
        while not results:
            await uninterrupted(asyncio.to_thread(advance))
    return results[0]


def run_blocking[T](steps: Steps[T]) -> T:
    """Run the steps in this thread, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result


def hash_file(file: int) -> Steps[str]:
    """Return the digest of the rest of an open file."""
    digest = hashlib.sha256()
    while chunk := os.read(file, _CHUNK):
        digest.update(chunk)
        yield
    return "sha256:" + digest.hexdigest()
