"""Sends one message to one channel."""

import asyncio
import contextlib
from datetime import datetime

import aiohttp
from yarl import URL

from manager.monitoring.alerts.channel_formats import base64_of, encode_message
from manager.monitoring.alerts.messages import Message
from manager.monitoring.alerts.responses import REPORT_ERRORS_IN_BODY, failure_of
from manager.store.codec import decode
from manager.store.encryption import Sealer
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.error_text import printable
from shoal.common.outbound.http_client import failure_reason, http_session, send_request
from shoal.model.api.alerts import ChannelKind, ChannelSpec
from shoal.model.errors import Unavailable
from shoal.model.problems.alerts import AlertChannel

_SECONDS = 15.0
_BODY_SECONDS = 2.0
_BODY_BYTES = 16 << 10


async def deliver(
    sealer: Sealer, channel: AlertChannel, message: Message | None, now: datetime
) -> None:
    """Send the message, or a heartbeat if it is None.

    Raises:
        Unavailable: delivery failed. The reason omits the channel's credentials.
    """
    spec = decode(sealer.open(channel.sealed, channel.id), ChannelSpec)
    try:
        async with asyncio.timeout(_SECONDS):
            if message is None:
                await _request(spec, "GET", {}, None)
            elif spec.kind == ChannelKind.MAIL:
                await _send_mail(spec, message, now)
            else:
                headers, body = encode_message(spec, message)
                await _request(spec, "POST", {**headers, "X-Shoal-Alert": message.id}, body)
    except (aiohttp.ClientConnectorError, TimeoutError) as error:
        raise Unavailable(printable(failure_reason(error))) from error
    # their messages may contain the URL
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise Unavailable(f"invalid response ({type(error).__name__})") from error


async def _send_mail(spec: ChannelSpec, message: Message, now: datetime) -> None:
    await import_in_thread("manager.monitoring.alerts.mail")
    from manager.monitoring.alerts.mail import send_mail

    await send_mail(spec, message, now)


async def _request(
    spec: ChannelSpec, method: str, headers: dict[str, str], body: bytes | None
) -> None:
    if spec.user:
        headers["Authorization"] = f"Basic {base64_of(f'{spec.user}:{spec.secret}')}"
    elif spec.secret:
        headers["Authorization"] = f"Bearer {spec.secret}"
    url = URL(spec.url, encoded=True)
    async with http_session(aiohttp.ClientTimeout(), extra_roots=spec.ca) as session:
        answer = await send_request(
            session, method, url, headers, follow_redirects=False, data=body
        )
        with contextlib.closing(answer):
            has_details = answer.status // 100 != 2 or spec.kind in REPORT_ERRORS_IN_BODY
            content = await _beginning_of(answer) if has_details else b""
    if failure := failure_of(spec, answer.status, content):
        raise Unavailable(failure)


async def _beginning_of(answer: aiohttp.ClientResponse) -> bytes:
    """Return the start of a body, with a short timeout; empty if none arrives."""
    content = b""
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
        async with asyncio.timeout(_BODY_SECONDS):
            while len(content) < _BODY_BYTES and (
                chunk := await answer.content.read(_BODY_BYTES)
            ):
                content += chunk
    return content
