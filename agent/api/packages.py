"""`/shoal/v1/packages`: the Shoal that this host runs, for `shoal node add` to install."""

import asyncio
from pathlib import Path

from aiohttp import web

from shoal import __version__
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.host.own_files import PACKAGE_CACHE, pack_wheel, source_digest
from shoal.model.api.packages import (
    ARCHITECTURES,
    FETCHES_PYTHON,
    WHEEL,
    HostPackages,
    package_name,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound

_CHUNK = 1 << 20
_BINARY = "application/octet-stream"


class PackageHandlers:
    """Serves the cached Debian packages of the running code, and a wheel of that code."""

    def __init__(self, cache: Path = PACKAGE_CACHE) -> None:
        self._cache = cache

    @handles(shoal_routes.HOST_PACKAGE_LIST)
    async def list(self, call: Call) -> web.StreamResponse:
        return call.json(await asyncio.to_thread(self._packages))

    @handles(shoal_routes.HOST_PACKAGE_DOWNLOAD)
    async def download(self, call: Call) -> web.StreamResponse:
        kind = call.parts["kind"]
        if kind == WHEEL:
            if not call.flag(FETCHES_PYTHON):
                raise FailedPrecondition(
                    f"this command is too old to build the package of Shoal {__version__}:"
                    " give --package, or run `pipx uninstall shoal`, and then `pipx install"
                    " --python python3.15 .` in a checkout of that version"
                )
            return web.Response(body=await asyncio.to_thread(pack_wheel), content_type=_BINARY)
        if kind not in ARCHITECTURES:
            raise InvalidArgument(f"{kind!r} is not {', '.join(ARCHITECTURES)} or {WHEEL}")
        path = self._path(await asyncio.to_thread(source_digest), kind)
        try:
            file = await asyncio.to_thread(path.open, "rb")
        except FileNotFoundError as error:
            raise NotFound(f"this host has no package for {kind}") from error
        with file:
            stream = await call.stream(_BINARY, length=path.stat().st_size)
            while chunk := await asyncio.to_thread(file.read, _CHUNK):
                await stream.write(chunk)
        return stream.response

    def _packages(self) -> HostPackages:
        source = source_digest()
        cached = tuple(name for name in ARCHITECTURES if self._path(source, name).is_file())
        return HostPackages(version=__version__, source=source, architectures=cached)

    def _path(self, source: str, architecture: str) -> Path:
        return self._cache / source / package_name(__version__, architecture)
