from pathlib import Path
from typing import Any

import pytest

from manager.monitoring.alerts.channel_specs import checked
from manager.store.kv import Prefix
from shoal.model.api.alerts import ChannelSpec
from shoal.model.errors import InvalidArgument
from tests.unit.manager.api.manager_api import manager_api

MAIL = {"kind": "mail", "url": "smtp://a.test", "to": ("a@b.test",)}


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"kind": "sms"}, "webhook, ntfy, mail"),
        ({"name": "a/b"}, "Name"),
        *(
            ({"url": url}, "https://HOST")
            for url in (
                "a.test/t0ken",
                "file:///t0ken",
                "http://a:t0ken",
                "http://[t0ken",
                "http://a/\nb",
                "http://",
            )
        ),
        ({"kind": "ntfy"}, "topic"),
        ({"kind": "telegram", "secret": "t0ken", "to": ("1",)}, "bot's token"),
        ({"kind": "telegram", "secret": "1:t0ken"}, "one chat id"),
        ({"secret": "t0ken\r\nA: b"}, "one line"),
        ({"ca": "text"}, "PEM"),
        ({"to": ("a@b.test",)}, "for mail"),
        ({**MAIL, "to": ()}, "recipients"),
        ({**MAIL, "sender": "a@b.test\r\nBcc: c@d.test"}, "bare mail address"),
        ({**MAIL, "user": "me"}, "password"),
    ],
)
def test_invalid_channel_is_rejected_without_leaking_credentials(given: Any, told: str) -> None:
    with pytest.raises(InvalidArgument, match=told) as refusal:
        checked(ChannelSpec(**{"kind": "webhook", "url": "http://a.test", **given}))
    assert "t0ken" not in str(refusal.value)


async def test_credentials_are_neither_shown_nor_stored_in_the_clear(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (made, client):
        body = {"Kind": "Webhook", "URL": " HTTPS://me:t0ken@a.test/t0ken?t0ken\r\n"}
        _, status = await client.ask("POST", "/shoal/v1/alerts/channels", body)
        assert status["Channels"][0]["Destination"] == "https://a.test"
        assert (await client.ask("POST", "/shoal/v1/alerts/channels", body))[0] == 409
        assert (
            await client.ask("POST", "/shoal/v1/alerts/channels", {**body, "Name": "webhook"})
        )[0] == 200
        assert "t0ken" not in str([status, await made.kv.range(Prefix(b""))])


async def test_settings_and_silences_parse_durations(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        await client.ask(
            "POST",
            "/shoal/v1/alerts/settings",
            {"Repeat": "1D12h", "Link": "https://a.test/#/x"},
        )
        wanted = {"Delay": "15s", "Repeat": "36h", "Heartbeat": "1m", "Link": "https://a.test"}
        assert (await client.get("/shoal/v1/alerts"))["Settings"] == wanted
        for wrong in ("", "0", "5", "d", "-1h", "366d", "9" * 500 + "d"):
            body = {"Match": "all", "Duration": wrong}
            assert (await client.ask("POST", "/shoal/v1/alerts/silences", body))[0] == 400, (
                wrong
            )
        assert (await client.ask("POST", "/shoal/v1/alerts/silences", {"Match": "nosuch"}))[
            0
        ] == 404
