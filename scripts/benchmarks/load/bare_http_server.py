"""A bare aiohttp server, the baseline for the Engine API.

`bare_http_server.py SOCKET FILE [DIRECTORY OF AN ETCD]`

Responds to every request with the file's content. With an etcd it first stores the request body
there, the minimum cost of any create. Prints a line once it listens.
"""

import itertools
import sys
from collections.abc import AsyncIterator
from pathlib import Path

from aiohttp import web

from manager.store.etcd import connect
from manager.store.kv import KV, Put

BYTES = Path(sys.argv[2]).read_bytes()
STORE: web.AppKey[KV] = web.AppKey("store")
numbers = itertools.count()


async def answer(request: web.Request) -> web.Response:
    """Return the same response to every request."""
    await request.read()
    return web.Response(body=BYTES, content_type="application/json")


async def store_and_answer(request: web.Request) -> web.Response:
    """Write the body under a new key."""
    await request.app[STORE].txn((), (Put(b"%d" % next(numbers), await request.read()),))
    return await answer(request)


async def connected(app: web.Application) -> AsyncIterator[None]:
    """Keep the channel to etcd open."""
    async with connect(Path(sys.argv[3])) as app[STORE]:
        yield


app = web.Application()
app.router.add_route("*", "/{path:.*}", store_and_answer if sys.argv[3:] else answer)
if sys.argv[3:]:
    app.cleanup_ctx.append(connected)
web.run_app(app, path=sys.argv[1], access_log=None, print=lambda *_: print(flush=True))
