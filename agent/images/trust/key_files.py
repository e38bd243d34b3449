"""Reads a policy's keys, from files or from the policy itself. Blocking."""

from collections.abc import Sequence
from pathlib import Path

from shoal.model.errors import InvalidArgument


def read_keys(
    path: str | None,
    paths: Sequence[str] | None,
    data: bytes | None,
    datas: Sequence[bytes] | None = None,
) -> dict[str, bytes]:
    """Read the keys; return their contents, keyed by a name for error messages.

    Raises:
        InvalidArgument: a file cannot be read.
    """
    files = {name: _read(name) for name in (*([path] if path else ()), *(paths or ()))}
    given = [*([data] if data is not None else ()), *(datas or ())]
    return files | {f"key {n} of the policy": key for n, key in enumerate(given, 1)}


def _read(name: str) -> bytes:
    try:
        return Path(name).read_bytes()
    except OSError as error:
        raise InvalidArgument(f"key {name} cannot be read: {error.strerror}") from error
