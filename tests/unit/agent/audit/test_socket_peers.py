import os
import pwd
import ssl
from pathlib import Path

import aiohttp
from aiohttp import web

from agent.api.listeners.tcp_access import TcpAccess
from agent.audit.socket_peers import SocketPeers
from agent.loops import run_once
from shoal.common.clock import SystemClock
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import CALLER, current_caller, encode_caller
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.engine_http.unix_client import connect_with_retries
from shoal.common.host.config import HostConfig
from shoal.model.access.audit import Caller, CallerKind
from tests.loopback import free_port
from tests.servers.tls_authority import TlsAuthority

CLAIM = {CALLER: encode_caller(Caller(kind=CallerKind.PERSON, name="other", via="dashboard"))}


async def answer_with_caller(call: Call) -> web.StreamResponse:
    return call.json(str(current_caller()))


async def ask(connector: aiohttp.BaseConnector, url: str = "http://docker") -> str:
    async with aiohttp.ClientSession(connector=connector, headers=CLAIM) as session:
        answer = await connect_with_retries(lambda: session.get(f"{url}/who"))
        return str(await answer.json())


async def test_only_the_manager_may_act_for_another_caller(tmp_path: Path) -> None:
    path, manager, authority = tmp_path / "d", tmp_path / "m", TlsAuthority(tmp_path)
    peers, router = SocketPeers("h1", manager, lambda _: ""), Router()
    router.add("GET", "/who", answer_with_caller)
    (certificate, key), address = authority.sign("server"), f"127.0.0.1:{free_port()}"
    config = HostConfig(
        hosts=(f"tcp://{address}",),
        tlscacert=str(authority.file),
        tlscert=str(certificate),
        tlskey=str(key),
    )
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(authority.file)
    client.load_cert_chain(*authority.sign("ci"))
    async with (
        EngineServer(router, identify=peers.identify) as server,
        TcpAccess(config, path, peers.on_tcp, SystemClock(), run_once),
    ):
        await server.serve_unix(path)
        user = pwd.getpwuid(os.getuid()).pw_name
        assert (await ask(aiohttp.UnixConnector(str(path)))).endswith(f"{user}@h1")
        await server.serve_unix(manager)  # which makes this process the manager
        assert (
            await ask(aiohttp.TCPConnector(ssl=client), f"https://{address}")
            == "ci (tcp, 127.0.0.1)"
        )
        assert await ask(aiohttp.UnixConnector(str(path))) == "other (dashboard)"
