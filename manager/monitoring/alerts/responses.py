"""Decides whether a receiver has accepted a message, and extracts its error. Pure."""

import re
from typing import Any
from urllib.parse import unquote

import msgspec
from yarl import URL

from manager.monitoring.alerts.channel_formats import base64_of
from shoal.common.error_text import printable
from shoal.model.api.alerts import ChannelKind, ChannelSpec

_MAX_REASON = 300
_MIN_CREDENTIAL = 4
_REASON_FIELDS = ("description", "message", "error")
_TEAMS_FAILURE = re.compile(r"delivery failed|returned HTTP error", re.IGNORECASE)

REPORT_ERRORS_IN_BODY = (ChannelKind.TEAMS, ChannelKind.SLACK, ChannelKind.TELEGRAM)
"""Channel kinds that may return status 200 for a failed delivery."""


def failure_of(spec: ChannelSpec, status: int, body: bytes) -> str:
    """Return why the message was not delivered, without credentials; "" if it was."""
    if status // 100 == 3:
        return f"it returned status {status}: use the URL that it redirects to"
    text = body.decode(errors="replace")
    try:
        document = msgspec.json.decode(text, type=dict[str, Any])
    except msgspec.MsgspecError:
        document = {}
    has_error = document.get("ok") is False or _TEAMS_FAILURE.search(text)
    if status // 100 == 2 and not (spec.kind in REPORT_ERRORS_IN_BODY and has_error):
        return ""
    reason = _masked(_reason(document) or re.sub(r"<[^<>]*>", " ", text), spec)
    reason = printable(" ".join(reason.split())[:_MAX_REASON])
    return f"it returned status {status}" + (f": {reason}" if reason else "")


def _reason(document: dict[str, Any]) -> str:
    """Extract the error message. Google and Microsoft nest it in `error`."""
    nested = document.get("error")
    fields = nested if isinstance(nested, dict) else document
    return next((fields[key] for key in _REASON_FIELDS if isinstance(fields.get(key), str)), "")


def _masked(text: str, spec: ChannelSpec) -> str:
    """Mask the channel's password and URL parts in an error, which viewers can read."""
    from shoal.common.masked_text import TextMask  # not needed by an idle manager

    url = URL(spec.url, encoded=True)
    parts = [*url.raw_parts, *re.findall(r"=([^&]*)", url.raw_query_string)]
    parts += [piece for part in parts for piece in re.split(r"[:@]", unquote(part))]
    secrets = {part for part in parts if len(part) >= _MIN_CREDENTIAL}
    secrets |= {url.raw_path, url.path, url.raw_query_string, spec.secret}
    secrets.add(base64_of(f"{spec.user}:{spec.secret}"))
    return TextMask(dict.fromkeys(secrets - {"/"}, "***"), everywhere=True).apply(text)
