"""The agent's HTTP downloads for ADD sources, remote build contexts and `docker import`."""

import asyncio
import os
import posixpath
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.message import Message
from email.utils import parsedate_to_datetime
from pathlib import Path
from urllib.parse import unquote, urlsplit

import aiohttp
from yarl import URL

from shoal.common.aio.uninterrupted import open_in_thread
from shoal.common.masked_text import mask_passwords
from shoal.common.outbound.http_client import failure_reason, http_session, send_request
from shoal.model.errors import InvalidArgument, NotFound, ResourceExhausted, Unavailable

_CHUNK = 1 << 18
_MAX_SIZE = 64 << 30
_TIMEOUT = aiohttp.ClientTimeout(total=None, connect=30, sock_read=300)
_NOT_FOUND = 404


def is_url(text: str) -> bool:
    """Whether a source of ADD, or a context, has to be downloaded."""
    return text.startswith(("http://", "https://"))


@asynccontextmanager
async def http_get(url: str, authorization: str = "") -> AsyncIterator[aiohttp.ClientResponse]:
    """Send a GET request, follow redirects, and yield the response.

    `authorization` is a header value; it is dropped on redirects to other servers.

    Raises:
        NotFound, InvalidArgument: the server refuses the request.
        Unavailable: the server cannot be reached.
    """
    shown_url = mask_passwords(url)
    async with http_session(_TIMEOUT, auto_decompress=False) as session:
        try:
            headers = {"Accept-Encoding": "identity"}
            if authorization:
                headers["Authorization"] = authorization
            response = await send_request(session, "GET", URL(url), headers)
            try:
                if response.status >= 400:
                    kind = NotFound if response.status == _NOT_FOUND else InvalidArgument
                    raise kind(
                        f"failed to GET {shown_url} with status"
                        f" {response.status} {response.reason}"
                    )
                yield response
            finally:
                response.release()
        except (aiohttp.InvalidURL, ValueError) as error:
            reason = str(error).replace(url, shown_url)
            raise InvalidArgument(f"{shown_url} is not a valid URL: {reason}") from error
        except (aiohttp.ClientError, TimeoutError) as error:
            raise Unavailable(f'Get "{shown_url}": {failure_reason(error)}') from error


async def body_chunks(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    """Yield the body, up to a size limit."""
    remaining = _MAX_SIZE
    async for chunk in response.content.iter_chunked(_CHUNK):
        remaining -= len(chunk)
        if remaining < 0:
            raise ResourceExhausted(f"{response.url} is larger than {_MAX_SIZE} bytes")
        yield chunk


async def write_chunks(file: Path, chunks: AsyncIterator[bytes]) -> None:
    """Write a stream of chunks to a new file."""
    with await open_in_thread(lambda: file.open("wb")) as target:
        async for chunk in chunks:
            await asyncio.to_thread(target.write, chunk)


async def download(url: str, directory: Path, authorization: str = "") -> str:
    """Download a file into a new directory and return its name, which may be empty.

    The file's mtime is the server's Last-Modified, so the same file gives the same layer.
    """
    async with http_get(url, authorization) as response:
        name = _file_name(url, response.headers.get("Content-Disposition", ""))
        await asyncio.to_thread(directory.mkdir, mode=0o700, parents=True)
        file = directory / (name or "unnamed")
        await write_chunks(file, body_chunks(response))
        modified_at = modification_time(response)

    def finish() -> None:
        file.chmod(0o600)
        os.utime(file, (modified_at, modified_at))

    await asyncio.to_thread(finish)
    return name


def _file_name(url: str, disposition: str) -> str:
    path = unquote(urlsplit(url).path)
    name = "" if path.endswith("/") else posixpath.basename(path)
    if not name and disposition:
        message = Message()
        message["Content-Disposition"] = disposition
        name = posixpath.basename(message.get_filename() or "")
    return "" if name in {".", ".."} or "\0" in name else name


def modification_time(response: aiohttp.ClientResponse) -> float:
    """Return the time that the server reports for a file, or 0."""
    try:
        return parsedate_to_datetime(response.headers.get("Last-Modified", "")).timestamp()
    except TypeError, ValueError:
        return 0.0
