"""Alert delivery to real HTTP and SMTP servers on loopback."""

import asyncio
import base64
import email.policy
import json
import socket
import ssl
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.header import decode_header, make_header
from pathlib import Path
from typing import Any, override

import pytest
from aiosmtpd.smtp import SMTP, AuthResult
from msgspec.structs import replace

from manager.monitoring.alerts.channel_specs import checked
from manager.monitoring.alerts.delivery import deliver
from manager.monitoring.alerts.messages import PartlyDelivered, message_of
from manager.monitoring.alerts.rules import alert_of
from manager.store.codec import encode
from manager.store.encryption import Sealer
from shoal.common.aio.dedicated_thread import Lookups
from shoal.model.api.alerts import ChannelSpec
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import AlertChannel, AlertSettings
from shoal.model.spec.cluster import NAME_LABEL
from tests.builders import START, make_cluster, make_node, tables
from tests.loopback import free_port
from tests.servers.http_receiver import http_receiver
from tests.servers.tls_authority import TlsAuthority

LINK = "https://ops.test/#/alerts?id=a1"
PROBLEM = Problem(
    id="service/web",
    kind=ProblemKind.CRASH_LOOP,
    severity=Severity.CRITICAL,
    title="wéb is down\r\nBcc: x@y.test =?utf-8?q?=0D=0ABcc:_z?=",
    reason="It exits.",
    exit_code=3,
    logs=(*["ä" * 5000] * 20, ".", "<!channel> @all \x1b[2J", "no database"),
)


async def send(kind: str, url: str, **more: Any) -> None:
    sealer, spec = Sealer(b"k" * 32), checked(ChannelSpec(kind=kind, url=url, **more))
    channel = AlertChannel(
        id="c",
        name="c",
        kind=kind,
        severity="",
        destination="",
        sealed=sealer.seal(encode(spec), "c"),
    )
    view = tables(
        make_node(), AlertSettings(id="alert-settings/settings", link="https://ops.test")
    )
    message = message_of(view, NodeID("n1"), alert_of(PROBLEM, "a1", START), PROBLEM)
    await deliver(sealer, channel, None if kind == "heartbeat" else message, START)


async def test_webhook_gets_fields_and_text_without_mentions() -> None:
    with http_receiver() as server:
        await send("webhook", f"{server.url}/hook?sig=a%2Fb%3D", secret="t0ken ")
    (request,), (alert,) = server.requests, server.alerts("service/web")
    assert request.path == "/hook?sig=a%2Fb%3D"
    assert request.headers["Authorization"] == "Bearer t0ken"
    assert (alert["id"], alert["status"], alert["exit_code"]) == ("a1", "firing", 3)
    assert (alert["logs"][-1], alert["link"]) == ("no database", LINK)
    assert not any(unsafe in alert["text"] for unsafe in ("<!channel>", "@all", "\x1b"))
    assert len(alert["content"]) <= 2000


def test_message_tells_a_recovered_cluster_from_the_old_one_with_its_name() -> None:
    old = make_cluster()
    old = replace(old, spec=replace(old.spec, labels={NAME_LABEL: "prod"}))
    alert = alert_of(PROBLEM, "a1", START)
    before, after = (
        message_of(tables(make_node(), cluster), NodeID("n1"), alert, PROBLEM).body(500)
        for cluster in (old, replace(old, forced_at=START))
    )
    assert before.endswith("sent by host-n1 of cluster prod")
    assert after.endswith(f"of cluster prod (recovered {START:%Y-%m-%d %H:%M:%S} UTC)")


async def test_ntfy_gets_the_last_lines_and_the_link_within_its_limit() -> None:
    with http_receiver() as server:
        await send("ntfy", server.url.replace("//", "//me:p%40ss@") + "/ops")
    ((_, path, headers, body),) = server.requests
    assert (path, headers["Priority"], headers["Click"], headers["Bcc"]) == (
        "/ops",
        "5",
        LINK,
        None,
    )
    assert str(make_header(decode_header(headers["Title"]))).startswith(
        "[critical] wéb is down"
    )
    assert base64.b64decode(headers["Authorization"].split()[1]) == b"me:p@ss"
    assert len(body) < 4096
    assert f"no database\n\n{LINK}" in body.decode()


@pytest.mark.parametrize("status", [302, 404, 500])
async def test_http_error_is_reported_without_the_url(status: int) -> None:
    with http_receiver() as server:
        server.status = status
        with pytest.raises(Unavailable, match=f"^it returned status {status}[^/]*$"):
            await send("heartbeat", f"{server.url}/t0ken")
    assert [request.method for request in server.requests] == ["GET"]


async def posted(kind: str, path: str = "/hook", **more: Any) -> tuple[str, Any]:
    with http_receiver() as server:
        await send(kind, server.url + path, **more)
    (request,) = server.requests
    assert request.headers["Content-Type"] == "application/json"
    assert request.headers["Authorization"] is None
    return request.path, json.loads(request.body)


@pytest.mark.parametrize(
    ("kind", "fields", "limit"),
    [
        ("slack", ["text", "mrkdwn", "unfurl_links"], 4000),
        ("discord", ["content", "allowed_mentions", "flags"], 2000),
        ("Google Chat", ["text"], 4096),
    ],
)
async def test_chat_gets_only_its_own_fields(kind: str, fields: list[str], limit: int) -> None:
    _, document = await posted(kind)
    assert list(document) == fields
    text = document[fields[0]]
    assert len(text) <= limit
    assert all(part in text for part in ("wéb is down", "no database", LINK))
    assert "<!channel>" not in text or document["allowed_mentions"] == {"parse": []}


async def test_teams_gets_an_adaptive_card() -> None:
    _, document = await posted("teams")
    (attachment,) = document["attachments"]
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    card = attachment["content"]
    assert (document["type"], card["type"]) == ("message", "AdaptiveCard")
    lines = [block["inlines"][0]["text"] for block in card["body"]]
    assert lines[0].startswith("[critical] wéb is down")
    assert "  no database" in lines
    assert card["actions"][0]["url"] == LINK


@pytest.mark.parametrize(
    ("path", "more"),
    [
        ("", {"secret": "12:A-b", "to": ("-100",)}),
        ("/bot12:A-b/", {"to": ("-100",)}),
        ("/bot12%3AA-b/sendMessage?chat_id=-100", {}),
    ],
)
async def test_telegram_gets_the_chat_and_plain_text(path: str, more: dict[str, Any]) -> None:
    target, document = await posted("telegram", path, **more)
    assert target == "/bot12:A-b/sendMessage?chat_id=-100"
    assert (document["chat_id"], "parse_mode" in document) == ("-100", False)
    assert len(document["text"]) <= 4096
    assert document["text"].startswith("[critical] wéb is down")


@pytest.mark.parametrize(
    ("kind", "status", "body", "reason"),
    [
        ("slack", 404, b"no_service", "no_service"),
        ("slack", 200, b'{"ok": false, "error": "not_in_channel"}', "not_in_channel"),
        ("discord", 404, b'{"message": "Unknown Webhook", "code": 10015}', "Unknown Webhook"),
        ("google-chat", 400, b'{"error": {"message": "Invalid JSON"}}', "Invalid JSON"),
        ("teams", 200, b"Webhook message delivery failed", "Webhook message delivery failed"),
        ("telegram", 400, b'{"ok": false, "description": "chat not found"}', "chat not found"),
        (
            "webhook",
            404,
            b"<p>Cannot POST /bot1:t0ken?sig=s3cret</p>",
            "Cannot POST ***?sig=***",
        ),
        ("ntfy", 403, b"t0ken \x1b[2J\r\n" + b"x" * 99_000, "*** \\x1b[2J " + "x" * 291),
    ],
    ids=range(8),
)
async def test_receiver_error_is_shown_without_credentials(
    kind: str, status: int, body: bytes, reason: str
) -> None:
    with http_receiver() as server:
        server.status, server.body = status, body
        with pytest.raises(Unavailable) as failure:
            await send(kind, f"{server.url}/bot1:t0ken?sig=s3cret&chat_id=7")
    assert str(failure.value) == f"it returned status {status}: {reason}"


async def test_closed_port_is_reported_as_connection_refused() -> None:
    with pytest.raises(Unavailable, match=r"connection refused$"):
        await send("webhook", f"http://127.0.0.1:{free_port()}/t0ken")
    with pytest.raises(Unavailable, match=r"connection refused$"):
        await send("mail", f"smtp://127.0.0.1:{free_port()}", to=("a@b.test",))


class Mailbox:
    def __init__(self) -> None:
        self.address = ""
        self.mails: list[Any] = []
        self.passwords: list[bytes] = []

    def log_in(self, *given: Any) -> AuthResult:
        self.passwords.append(given[-1].password)
        return AuthResult(success=given[-1].password == "pä ss".encode(), handled=False)

    async def handle_RCPT(self, _: Any, __: Any, envelope: Any, to: str, ___: Any) -> str:  # noqa: N802
        if to.startswith("gone"):
            return "550 no such user"
        envelope.rcpt_tos.append(to)
        return "250 OK"

    async def handle_DATA(self, _: Any, __: Any, envelope: Any) -> str:  # noqa: N802
        self.mails.append(
            email.message_from_bytes(envelope.content, policy=email.policy.default)
        )
        return "250 OK"


@asynccontextmanager
async def mail_server(
    authority: TlsAuthority | None = None, scheme: str = "smtp"
) -> AsyncIterator[Mailbox]:
    box, context = Mailbox(), None
    ends: list[asyncio.Event] = []
    if authority is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.sign("mail"))

    class Session(SMTP):
        def __init__(self) -> None:
            starttls = context if scheme == "smtp" else None
            super().__init__(
                box,
                hostname="mail.test",
                tls_context=starttls,
                authenticator=box.log_in,
                auth_require_tls=False,
            )
            self.ended = asyncio.Event()
            ends.append(self.ended)

        @override
        def connection_lost(self, error: Exception | None) -> None:
            super().connection_lost(error)
            self.ended.set()

    loop, tls = asyncio.get_running_loop(), context if scheme == "smtps" else None
    async with await loop.create_server(Session, "127.0.0.1", 0, ssl=tls) as server:
        box.address = f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield box
        for end in ends:
            await end.wait()
        await asyncio.sleep(0)  # transports close their sockets in the loop's next turn


@pytest.mark.parametrize("scheme", ["smtp", "smtps"])
async def test_mail_is_sent_over_tls_with_login(scheme: str, tmp_path: Path) -> None:
    authority = TlsAuthority(tmp_path)
    given = {
        "to": ("a@b.test, c@d.test",),
        "user": "me@b.test",
        "ca": authority.file.read_text(),
    }
    async with mail_server(authority, scheme) as box:
        with pytest.raises(Unavailable, match="535"):
            await send("mail", box.address, secret="wrong", **given)
        await send("mail", box.address, secret="pä ss", **given)
    (mail,) = box.mails
    assert (mail["From"], mail["To"], mail["Bcc"]) == ("me@b.test", "a@b.test, c@d.test", None)
    assert mail["Subject"].startswith("[critical] wéb is down")
    assert mail["X-Shoal-Alert"] == "a1"
    assert {"  no database", LINK} <= set(mail.get_content().splitlines())


async def test_password_is_sent_unencrypted_only_with_no_tls() -> None:
    given = {"to": ("a@b.test",), "user": "me", "secret": "pä ss"}
    async with mail_server() as box:
        with pytest.raises(Unavailable, match="STARTTLS"):
            await send("mail", box.address, **given)
        assert not box.passwords
        await send("mail", box.address, no_tls=True, **given)
    assert len(box.mails) == 1


async def test_a_refused_recipient_is_named_and_the_others_get_the_mail() -> None:
    async with mail_server() as box:
        with pytest.raises(PartlyDelivered, match="refuses gone@"):
            await send("mail", box.address, to=("gone@b.test", "a@b.test"))
    assert len(box.mails) == 1


async def test_mail_is_sent_while_the_lookup_of_the_own_name_hangs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answer = threading.Event()
    monkeypatch.setattr("manager.monitoring.alerts.mail._NAME_SECONDS", 0.01)
    monkeypatch.setattr("manager.monitoring.alerts.mail._own_names", Lookups[str](1))

    def own_name() -> str:
        if threading.current_thread() is not threading.main_thread():  # not for the server
            answer.wait()
        return "own.test"

    monkeypatch.setattr(socket, "getfqdn", own_name)
    try:
        async with mail_server() as box:
            await send("mail", box.address, to=("a@b.test",))
    finally:
        answer.set()
    assert len(box.mails) == 1
