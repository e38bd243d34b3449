"""Validates an alert channel's spec. Errors never quote its URL, which may be a credential."""

import re
from urllib.parse import unquote

from cryptography import x509
from msgspec.structs import replace
from yarl import URL

from shoal.model.api.alerts import ChannelKind, ChannelSpec, channel_kind
from shoal.model.api.problems import Severity
from shoal.model.errors import InvalidArgument

HTTP = ("https", "http")
_NAME = re.compile(r"[a-z0-9][a-z0-9_.-]{0,62}")
_MAILBOX = re.compile(
    r"[\w!#$%&'*+/=^`{|}~-]+(\.[\w!#$%&'*+/=^`{|}~-]+)*@[\w-]+(\.[\w-]+)*", re.ASCII
)
_TOKEN = re.compile(r"[!-~]*")
_TELEGRAM_PATH = re.compile(
    r"(.*?)(?:/bot(\d+(?::|%3[Aa])[\w-]+)(?:/sendMessage)?)?/?", re.ASCII
)
_TELEGRAM_TOKEN = re.compile(r"\d+:[\w-]+", re.ASCII)
_TELEGRAM_CHAT = re.compile(r"-?\d+|@\w+", re.ASCII)
_MAX_TEXT = 4096
_MAX_MAILBOX = 254
_MAX_CA = 64 << 10
_MAX_RECIPIENTS = 20


def checked(spec: ChannelSpec) -> ChannelSpec:
    """Validate a spec, fill in defaults, and move URL credentials to their fields."""
    kind, severity = channel_kind(spec.kind), spec.severity.lower()
    for field, value, known in (("Kind", kind, ChannelKind), ("Severity", severity, Severity)):
        if value not in list(known):
            raise InvalidArgument(f"{field}: give one of {', '.join(known)}", field=field)
    name = spec.name.strip().lower() or kind
    if not _NAME.fullmatch(name):
        raise InvalidArgument(
            "Name: give up to 63 letters, digits, dots, hyphens and underscores", field="Name"
        )
    url = parse_url(spec.url, ("smtp", "smtps") if kind == ChannelKind.MAIL else HTTP, "URL")
    spec = replace(
        spec,
        kind=kind,
        severity=severity,
        name=name,
        url=str(url.with_user(None)),
        user=spec.user or url.user or "",
        secret=spec.secret or url.password or "",
    )
    if not spec.user:  # spaces may belong to a password, but not to a token
        spec = replace(spec, secret=spec.secret.strip())
    _check_credentials(spec)
    if kind == ChannelKind.MAIL:
        return _checked_mail(spec, url)
    if kind == ChannelKind.TELEGRAM:
        spec = _checked_telegram(spec, url)
    if spec.to or spec.sender or spec.no_tls:
        raise InvalidArgument(f"To, Sender and NoTLS are for mail, not for a {kind}")
    if kind == ChannelKind.NTFY and not url.name:
        raise InvalidArgument(
            "URL: end it with the topic, as in https://ntfy.example.com/ops", field="URL"
        )
    return spec


def parse_url(text: str, schemes: tuple[str, ...], field: str) -> URL:
    forms = " or ".join(f"{scheme}://HOST" for scheme in schemes)
    refusal = InvalidArgument(
        f"{field}: give a URL like {forms}, without spaces, of at most {_MAX_TEXT} characters",
        field=field,
    )
    text = text.strip()
    if len(text) > _MAX_TEXT or not text.isprintable() or " " in text:
        raise refusal
    try:
        # Re-encoding the URL would break a signature in its query.
        url = URL(text, encoded=text.isascii())
        is_valid = url.scheme in schemes and url.host and URL(text).explicit_port != 0
    except ValueError:
        raise refusal from None
    if not is_valid:
        raise refusal
    return url


def destination_of(spec: ChannelSpec) -> str:
    """Return the channel's destination in a form that is safe to show."""
    return ", ".join(spec.to) or str(URL(spec.url).origin())


def _check_credentials(spec: ChannelSpec) -> None:
    for field, value in (("User", spec.user), ("Secret", spec.secret)):
        if len(value) > _MAX_TEXT or not value.isprintable():
            raise InvalidArgument(
                f"{field}: give one line of at most {_MAX_TEXT} characters", field=field
            )
    if not spec.user and not _TOKEN.fullmatch(spec.secret):
        raise InvalidArgument(
            "Secret: a token is ASCII without spaces; a password needs a user", field="Secret"
        )
    if len(spec.ca) > _MAX_CA:
        raise InvalidArgument(f"CA: give at most {_MAX_CA >> 10} KiB", field="CA")
    try:
        if spec.ca:
            x509.load_pem_x509_certificates(spec.ca.encode())
    except ValueError as error:
        raise InvalidArgument("CA: give certificates in PEM", field="CA") from error


def _checked_telegram(spec: ChannelSpec, url: URL) -> ChannelSpec:
    """Put the bot's token and the chat into the URL of `sendMessage`."""
    path = _TELEGRAM_PATH.fullmatch(url.raw_path)
    prefix, token = (path[1], unquote(path[2] or "")) if path else ("", "")
    if not token:  # if the URL has the token, the secret is for a proxy
        token, spec = spec.secret.removeprefix("bot"), replace(spec, secret="")
    if not _TELEGRAM_TOKEN.fullmatch(token):
        raise InvalidArgument(
            "Secret: give the bot's token, which looks like 123456:ABC-def, with --token-stdin",
            field="Secret",
        )
    chats = [chat.strip() for chat in spec.to if chat.strip()] or url.query.getall(
        "chat_id", []
    )
    if len(chats) != 1 or not _TELEGRAM_CHAT.fullmatch(chats[0]):
        raise InvalidArgument(
            "To: give one chat id with --to, such as -1001234567890 or @channel", field="To"
        )
    target = url.origin().with_path(f"{prefix}/bot{token}/sendMessage", encoded=True)
    return replace(spec, url=str(target.with_query({**url.query, "chat_id": chats[0]})), to=())


def _checked_mail(spec: ChannelSpec, url: URL) -> ChannelSpec:
    to = tuple(
        entry.strip()
        for entry in ",".join(spec.to).split(",", _MAX_RECIPIENTS)
        if entry.strip()
    )
    if not 0 < len(to) <= _MAX_RECIPIENTS:
        raise InvalidArgument(f"To: give 1 to {_MAX_RECIPIENTS} recipients", field="To")
    sender = spec.sender.strip() or (spec.user if "@" in spec.user else to[0])
    for address in (*to, sender):
        if len(address) > _MAX_MAILBOX or not _MAILBOX.fullmatch(address):
            raise InvalidArgument(
                f"{address!r} must be a bare mail address in ASCII, like ops@example.com"
            )
    if bool(spec.user) != bool(spec.secret):
        raise InvalidArgument("to log in at a mail server, give both a user and a password")
    if spec.no_tls and url.scheme == "smtps":
        raise InvalidArgument("smtps:// always uses TLS: use smtp:// to send without it")
    return replace(spec, to=to, sender=sender)
