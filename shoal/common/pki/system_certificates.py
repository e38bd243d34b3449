"""Keeps aiohttp from loading the system's root certificates when it is imported.

That takes 0.1 s and 2 MB. Connections within the cluster do not trust them, and
`shoal.common.outbound.http_client` loads them when they are needed.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager

_VARIABLES = ("SSL_CERT_FILE", "SSL_CERT_DIR")


@contextmanager
def without_system_certificates() -> Iterator[None]:
    """Hide system CAs from TLS contexts created in the block. Not thread-safe."""
    kept = {name: os.environ.get(name) for name in _VARIABLES}
    os.environ.update(dict.fromkeys(_VARIABLES, os.devnull))
    try:
        yield
    finally:
        for name, value in kept.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value
