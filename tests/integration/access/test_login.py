"""Login methods and session expiry."""

import asyncio
import socket
import ssl
import unicodedata
from datetime import timedelta

import aiohttp
import pytest

from manager.access.settings import fingerprint
from tests.integration.access.port import PASSWORD, Port, SteppedClock
from tests.polling import eventually
from tests.servers.tls_authority import TlsAuthority

NODES = "GET /api/nodes"


async def add_alice(port: Port) -> None:
    await port.as_root("POST /shoal/v1/access/users", {"name": "alice", "password": PASSWORD})


async def test_login_code_is_single_use_and_expires(port: Port, clock: SteppedClock) -> None:
    first, second = await port.invite(), await port.invite()
    shown = await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", port.number))
    assert fingerprint(shown) == first["fingerprint"] == second["fingerprint"]
    token = (await port.log_in(code=first["code"]))[1]["token"]
    assert (await port.log_in(code=first["code"]))[0] == 401
    clock.ahead = timedelta(minutes=11)
    assert (await port.log_in(code=second["code"]))[0] == 401
    assert (await port.ask(NODES, token))[0] == 200
    for wrong in ("", "x", "ü", token[4:], token.swapcase()):
        assert (await port.ask(NODES, wrong))[0] == 401
    clock.ahead = timedelta(hours=13)
    assert (await port.ask(NODES, token))[0] == 401


async def test_only_wrong_passwords_are_throttled(port: Port, clock: SteppedClock) -> None:
    await add_alice(port)
    typed = {"name": "Alice ", "password": unicodedata.normalize("NFD", PASSWORD)}
    assert (await port.log_in(**typed))[1]["role"] == "viewer"
    assert "login" in str(await port.root.get("/shoal/v1/audit"))
    unknown = await port.log_in(name="nobody", password=PASSWORD)
    assert unknown[0] == 401
    for _ in range(5):
        assert await port.log_in(name="alice", password="wrong") == unknown
    assert (await port.log_in(**typed))[0] == 429
    clock.ahead = timedelta(minutes=1)
    assert (await port.log_in(**typed))[0] == 200


async def test_logout_password_change_and_user_removal_end_sessions(port: Port) -> None:
    await add_alice(port)
    one, other, admin = await port.token("alice"), await port.token("alice"), await port.token()
    await port.ask("POST /auth/logout", one)
    assert [(await port.ask(NODES, token))[0] for token in (one, other)] == [401, 200]
    change = {"password": PASSWORD, "newPassword": "another one"}
    assert (await port.ask("POST /auth/password", other, change | {"password": "x"}))[0] == 403
    new = (await port.ask("POST /auth/password", other, change))[1]["token"]
    assert [(await port.ask(NODES, token))[0] for token in (other, new)] == [401, 200]
    await port.as_root("DELETE /shoal/v1/access/users/alice")
    await add_alice(port)
    assert (await port.ask(NODES, new))[0] == 401
    await port.as_root("DELETE /shoal/v1/dashboard")
    await port.invite()
    assert (await port.ask(NODES, admin))[0] == 401


async def test_role_downgrade_closes_open_streams(port: Port) -> None:
    await port.certificate("admin")
    token = await port.token("admin")
    async with port.http.ws_connect(f"{port.url}/stream", ssl=port.tls()) as stream:
        await stream.send_json({"token": token, "path": "/events"})
        assert (await stream.receive_json())["status"] == 200
        await port.as_root("POST /shoal/v1/access/users/admin", {"role": "viewer"})
        assert [message async for message in stream] == []
    assert (await port.ask("GET /api/swarm", token))[0] == 403


async def test_login_and_reads_work_without_quorum(port: Port) -> None:
    await add_alice(port)
    port.manager.etcd.quorum = False
    by_password = (await port.log_in(name="alice", password=PASSWORD))[1]["token"]
    for token in (by_password, await port.token()):
        assert len((await port.ask(NODES, token))[1]) == 3


async def test_only_the_newest_certificate_of_a_user_is_valid(port: Port) -> None:
    old = await port.certificate("viewer")
    assert (await port.ask("GET /v1.44/nodes", old))[0] == 200
    new = await port.certificate("viewer", "/shoal/v1/access/users/viewer")
    assert [(await port.ask("GET /nodes", who))[0] for who in (old, new)] == [401, 200]
    session = (await port.ask("POST /auth/login", new, {"certificate": True}))[1]
    assert session["name"] == "viewer"
    stranger = port.tls()
    stranger.load_cert_chain(*TlsAuthority(port.directory).sign("viewer"))
    with pytest.raises((aiohttp.ClientError, ssl.SSLError)):
        await port.ask("GET /nodes", stranger)


async def test_cross_origin_requests_cannot_use_the_browser_certificate(port: Port) -> None:
    admin = await port.certificate("admin")
    for headers in ({"Origin": "https://127.0.0.1:8443"}, {"Sec_Fetch_Site": "same-site"}):
        for route in ("POST /auth/login", "POST /networks/prune", "GET /swarm", "GET /stream"):
            assert (await port.ask(route, admin, {"certificate": True}, **headers))[0] == 403
    assert (await port.ask(NODES, admin))[0] == 401


async def test_user_api_port_closes_without_dashboard_and_users(port: Port) -> None:
    def is_closed() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port.number)) != 0

    viewer = await port.certificate("viewer")
    await port.as_root("DELETE /shoal/v1/dashboard")
    assert "dashboard is off" in (await port.ask("GET /"))[1]["message"]
    assert (await port.ask("GET /nodes", viewer))[0] == 200
    await port.as_root("DELETE /shoal/v1/access/users/viewer")
    await asyncio.to_thread(eventually, is_closed, bool)


async def test_port_in_use_is_reported_and_old_port_is_kept(port: Port) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        request = {"port": other.getsockname()[1]}
        assert (
            "is taken by"
            in (await port.root.ask("POST", "/shoal/v1/dashboard", request))[1]["message"]
        )
    assert (await port.root.get("/shoal/v1/access"))["port"] == port.number


async def test_only_dashboard_files_are_served(port: Port) -> None:
    for path in ("/assets/..%2f..%2fweb%2fsrc%2findex.html", "/assets/%00.js", "/nosuch.js"):
        assert (await port.ask(f"GET {path}"))[0] == 404
