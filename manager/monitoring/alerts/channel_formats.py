"""The HTTP headers and body of a message for each kind of channel. Pure.

Messages quote log lines, so every format prevents them from becoming mentions or markup.
"""

import base64
import html
import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from yarl import URL

from manager.monitoring.alerts.messages import Message
from manager.monitoring.alerts.rules import RESOLVED
from shoal.model.api.alerts import ChannelKind, ChannelSpec

Document = dict[str, Any]

_NTFY_BYTES = 4000  # a longer message would become an attachment
_DISCORD_BYTES = 2000
_CHAT_BYTES = 3500  # Slack splits at 4,000 characters, and Telegram refuses more than 4,096
_NTFY_PRIORITIES = {"critical": "5", "error": "4"}
_MENTION = re.compile(r"(?<![A-Za-z0-9])@(?=\w)")
_DISCORD_MARKUP = re.compile(r"[\\*_~`|<>\[\]]")
_DISCORD_NO_LINK_PREVIEWS = 4
_BREAK = "\N{ZERO WIDTH SPACE}"
_GOOGLE_CHAT_HOST = "chat.googleapis.com"


def encode_message(spec: ChannelSpec, message: Message) -> tuple[dict[str, str], bytes]:
    """Encode an alert for a channel; unknown channel kinds get webhook JSON."""
    if spec.kind == ChannelKind.NTFY:
        return _for_ntfy(message)
    url = URL(spec.url, encoded=True)
    # Google Chat refuses a webhook's JSON, so a `webhook` channel that points to it is adapted.
    kind = ChannelKind.GOOGLE_CHAT if url.host == _GOOGLE_CHAT_HOST else spec.kind
    document = _DOCUMENTS.get(kind, _for_webhook)(message)
    if kind == ChannelKind.TELEGRAM:
        document["chat_id"] = url.query["chat_id"]
    return {"Content-Type": "application/json"}, msgspec.json.encode(document)


def base64_of(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _text(message: Message, max_bytes: int) -> str:
    return f"{message.subject}\n{message.body(max_bytes - len(message.subject) - 1)}"


def _without_mentions(text: str) -> str:
    return _MENTION.sub(f"@{_BREAK}", text)


def _with_code_block(subject: str, message: Message, max_bytes: int) -> str:
    """Return the subject, the details as a code block, and the link below it."""
    body = message.body(max_bytes - len(subject) - len("\n```\n```"))
    details, _, ending = body.rpartition("\n\n")
    details = details.replace("`", "\N{MODIFIER LETTER GRAVE ACCENT}")
    return f"{subject}\n```\n{details}\n```\n{ending}"


def _for_webhook(message: Message) -> Document:
    """Return generic webhook JSON. Slack and Mattermost show `text`, Discord `content`."""
    text = _text(message, _DISCORD_BYTES)
    return {
        **msgspec.structs.asdict(message),
        "text": _without_mentions(html.escape(text, quote=False)),
        "content": text,
        "allowed_mentions": {"parse": []},
    }


def _for_slack(message: Message) -> Document:
    text = html.escape(_text(message, _CHAT_BYTES), quote=False)
    return {"text": _without_mentions(text), "mrkdwn": False, "unfurl_links": False}


def _for_discord(message: Message) -> Document:
    subject = _DISCORD_MARKUP.sub(r"\\\g<0>", message.subject)
    return {
        "content": _with_code_block(subject, message, _DISCORD_BYTES),
        "allowed_mentions": {"parse": []},
        "flags": _DISCORD_NO_LINK_PREVIEWS,
    }


def _for_google_chat(message: Message) -> Document:
    """Format for Google Chat.

    It rejects unknown fields and cannot escape `<users/all>` or `<URL|text>`.
    """
    subject = message.subject.replace("`", "'")
    return {"text": _with_code_block(subject, message, _CHAT_BYTES).replace("<", f"<{_BREAK}")}


def _for_telegram(message: Message) -> Document:
    """Format for Telegram, as plain text: no `parse_mode`, so no markup."""
    return {
        "text": _without_mentions(_text(message, _CHAT_BYTES)),
        "link_preview_options": {"is_disabled": True},
    }


def _for_teams(message: Message) -> Document:
    """Return an Adaptive Card. A `TextRun`, unlike a `TextBlock`, is not Markdown."""

    def paragraph(text: str, **style: str) -> Document:
        return {
            "type": "RichTextBlock",
            "inlines": [{"type": "TextRun", "text": text, **style}],
        }

    color = "Good" if message.status == RESOLVED else "Attention"
    body = [paragraph(message.subject, weight="Bolder", color=color)]
    for section in message.body(_CHAT_BYTES).split("\n\n"):
        for number, line in enumerate(filter(None, section.split("\n"))):
            body.append(paragraph(line) | {"spacing": "None" if number else "Default"})
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": body,
        "actions": [{"type": "Action.OpenUrl", "title": "Open the alert", "url": message.link}],
        "msteams": {"width": "Full"},
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
    return {"type": "message", "attachments": [attachment]}


def _for_ntfy(message: Message) -> tuple[dict[str, str], bytes]:
    title, is_over = message.subject, message.status == RESOLVED
    is_plain = title.isascii() and "=?" not in title
    headers = {
        "Content-Type": "text/plain; charset=utf-8",
        "Title": title if is_plain else f"=?UTF-8?B?{base64_of(title)}?=",
        "Priority": "2" if is_over else _NTFY_PRIORITIES.get(message.severity, "3"),
        "Tags": "white_check_mark" if is_over else "warning",
        "Click": message.link,
    }
    return headers, message.body(_NTFY_BYTES).encode()


_DOCUMENTS: Mapping[str, Callable[[Message], Document]] = {
    ChannelKind.SLACK: _for_slack,
    ChannelKind.DISCORD: _for_discord,
    ChannelKind.TEAMS: _for_teams,
    ChannelKind.GOOGLE_CHAT: _for_google_chat,
    ChannelKind.TELEGRAM: _for_telegram,
}
