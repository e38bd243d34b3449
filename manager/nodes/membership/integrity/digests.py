"""Digests of this manager's copy of the store, and the socket at which others get them.

etcd's own hash is cheap, and equal hashes mean equal copies. Different ones prove nothing: the
hash includes the history, and depends on compactions and on etcd's version. Only the digest of
the content, which is all keys and values at one revision, is compared for a proof.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Protocol

import msgspec
from aiohttp import web

from manager.nodes.membership.integrity.origin import Origin
from manager.store.kv import KV, Compacted, Prefix, pages
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.common.host.store_socket import store_socket
from shoal.model.api.quorum import StoreDigest
from shoal.model.api.routes.shoal_routes import HOST_STORE_DIGEST
from shoal.model.errors import FailedPrecondition

_BEHIND = "behind"
_DISORDERED = "disordered"


class HashedKV(KV, Protocol):
    """A real etcd member."""

    async def hash(self, revision: int) -> int:
        """Return etcd's hash of the history up to a revision; may raise `Compacted`."""
        ...

    async def acknowledged(self, member: int) -> int:
        """Return the last Raft entry that a member has confirmed; 0 unless this one leads."""
        ...


async def current_revision(kv: KV) -> int:
    """Return the revision once this member has everything that the quorum has committed."""
    return (await kv.range(b"digest", count_only=True)).revision


async def digest_at(kv: HashedKV, revision: int, *, of_content: bool) -> str:
    """Return this copy's digest at a revision that it has; "" if that is compacted."""
    try:
        return await _of_content(kv, revision) if of_content else f"{await kv.hash(revision):x}"
    except Compacted:
        return ""


async def _of_content(kv: KV, revision: int) -> str:
    digest, last = hashlib.sha256(), b""
    async for page in pages(kv, Prefix(b""), revision=revision):
        for entry in page.kvs:
            if entry.key <= last:  # a damaged key could make the pages repeat forever
                return _DISORDERED
            last = entry.key
            versions = (entry.create_revision, entry.mod_revision, entry.version)
            digest.update(msgspec.msgpack.encode((last, entry.value, *versions, entry.lease)))
    return digest.hexdigest()


@asynccontextmanager
async def serving_digests(config: HostConfig, kv: HashedKV) -> AsyncIterator[None]:
    """Answer the other managers, through this host's agent.

    This needs neither the data key nor a loaded store, so managers that start together do not
    wait for each other.
    """
    origin = Origin(config.state)

    async def answer(call: Call) -> web.StreamResponse:
        wanted = call.number("revision", 0)
        reached = await current_revision(kv)
        if call.text("member") not in {f"{member.id:x}" for member in await kv.member_list()}:
            raise FailedPrecondition("the caller is not a member of this manager's store")
        digest = _BEHIND
        if wanted <= reached:
            digest = await digest_at(kv, wanted, of_content=call.flag("content"))
        if digest in (_BEHIND, _DISORDERED):  # two such copies must not outvote a third
            digest += f" at {config.address}"
        is_replaced = call.flag("content") and await asyncio.to_thread(origin.is_replaced)
        return call.json(
            StoreDigest(
                hostname=config.hostname,
                revision=reached,
                digest=digest,
                is_replaced=is_replaced,
            )
        )

    router = Router()
    router.bind(HOST_STORE_DIGEST, answer)
    async with EngineServer(router) as server:
        await server.serve_unix(store_socket(config), mode=0o600)
        yield
