"""Debian packages with Shoal's control fields and a script instead of its programs."""

import subprocess
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from agent.api.packages import PackageHandlers
from shoal import __version__
from shoal.cli.client.api import Client
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.own_files import source_digest
from shoal.model.api.packages import package_name

SOURCE = "0123456789abcdef"
_COMMAND = """#!/bin/sh
case $1 in
--version) echo shoal {version} ;;
install)
    [ "$4" = --replication ] || exec touch /run/shoal-started
    [ ! -e /run/offline ] || {{ echo 'shoal: no route to the archive' >&2; exit 1; }}
    [ ! -e /run/silent ] || sleep 1000
    [ ! -e /run/needs-apt ] || apt-get -qq check || exit
    touch /run/replication ;;
dial-stdio) test -e /run/shoal-started ;;
esac
"""
_POSTINST = """#!/bin/sh
[ ! -e /run/refuse ] || { echo 'shoal: port 2377 is taken' >&2; exit 1; }
echo configured >>/run/configured
"""


def small_package(
    directory: Path,
    architecture: str = "amd64",
    *,
    version: str = "0.3.0",
    source: str = SOURCE,
    depends: str = "dpkg",
) -> Path:
    """Build one. Its `postinst` logs to /run/configured, and fails while /run/refuse exists."""
    package = directory / package_name(version, architecture)
    control = (
        f"Package: shoal\nVersion: {version.replace('rc', '~rc')}\nDepends: {depends}\n"
        f"Architecture: {architecture}\nMaintainer: tests\nShoal-Source: {source}\n"
        "Description: stand-in\n"
    )
    files = {
        "DEBIAN/control": control,
        "DEBIAN/postinst": _POSTINST,
        "usr/bin/shoal": _COMMAND.format(version=version),
    }
    with TemporaryDirectory() as tree:
        for name, text in files.items():
            path = Path(tree, name)
            path.parent.mkdir(0o755, parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)
        flags = ("--root-owner-group", "--no-uniform-compression", "--build")
        subprocess.run(["dpkg-deb", *flags, tree, package], check=True, capture_output=True)
    return package


def damaged(package: bytes) -> list[bytes]:
    """Return it without its start, without its end, and with other bytes in its data."""
    return [package[100:], package[:-100], package[:-100] + bytes(8) + package[-92:]]


@asynccontextmanager
async def serving_package(directory: Path) -> AsyncIterator[Client]:
    """A host of this code that keeps the package for amd64."""
    cache = directory / "cache" / source_digest()
    cache.mkdir(parents=True)
    small_package(cache, version=__version__, source=cache.name)
    router, socket = Router(), directory / "api"
    router.bind_all(PackageHandlers(cache.parent))
    async with EngineServer(router) as server, aclosing(Client("m1", str(socket))) as client:
        await server.serve_unix(socket)
        yield client
