"""Serves the dashboard's static files, compressed if the browser accepts it."""

import asyncio
import re
from pathlib import Path

from aiohttp import web

from manager import dashboard
from manager.api.gateway.browser_security import PAGE_POLICY
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.error_responses import unknown_route
from shoal.model.errors import NotFound

STATIC = Path(dashboard.__file__).with_name("static")
CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".txt": "text/plain; charset=utf-8",
    ".svg": "image/svg+xml",
    ".ico": "image/x-icon",
}
_PATH = re.compile(r"(assets/)?\w[\w.-]{0,200}", re.ASCII)


async def serve_file(call: Call) -> web.StreamResponse:
    """Serve the file at the request's path."""
    name = call.path[1:] or "index.html"
    content_type = CONTENT_TYPES.get(Path(name).suffix)
    if content_type is None or not _PATH.fullmatch(name):
        raise unknown_route()
    accepted = call.request.headers.get("Accept-Encoding", "")
    content, encoding = await asyncio.to_thread(_read, name, accepted)
    has_hash = name.startswith("assets/")
    headers = {
        "Content-Type": content_type,
        "Content-Security-Policy": PAGE_POLICY,
        "Cache-Control": "max-age=31536000, immutable" if has_hash else "no-cache",
        "Vary": "Accept-Encoding",
    }
    if encoding:
        headers["Content-Encoding"] = encoding
    return web.Response(body=content, headers=headers)


def _read(name: str, accepted: str) -> tuple[bytes, str]:
    encodings = {"", *(part.strip() for part in accepted.lower().split(","))}
    for encoding, suffix in (("gzip", ".gz"), ("", "")):
        if encoding in encodings and (file := STATIC / f"{name}{suffix}").is_file():
            return file.read_bytes(), encoding
    if name == "index.html":
        raise NotFound("the dashboard is not built in this checkout: run ./scripts/install")
    raise unknown_route()
